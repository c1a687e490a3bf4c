import { expect, start, test } from "replicator/test";

import app from "./app";

test("the highest bid wins when the time is up", async () => {
  const auction = start(app);
  const [ann, bob] = [await auction.signUp("ann"), await auction.signUp("bob")];
  await ann.offer({ title: "a lamp", seconds: 60 });
  await ann.bid({ lot: 0, amount: 5 });
  await expect(bob.bid({ lot: 0, amount: 5 })).rejects.toThrow("bid more than 5");
  await bob.bid({ lot: 0, amount: 6 });
  await auction.advance({ seconds: 61 });
  await expect(ann.bid({ lot: 0, amount: 7 })).rejects.toThrow("the sale of a lamp is over");
  expect(await auction.anonymous.lots()).toMatchObject([{ price: 6, bidder: "account:bob" }]);
});

test("reminders and codes come by mail", async () => {
  const auction = start(app, { config: { mail_url: "https://mail.example/send" } });
  const ann = await auction.signUp("ann");
  await ann.offer({ title: "a lamp", seconds: 600 });
  const forget = () => auction.anonymous.forgot_password({ name: "ann" });
  await expect(forget()).rejects.toThrow("this account has no e-mail address");
  await ann.set_address({ address: "ann@example.org" });
  await forget();
  await ann.remind_me({ lot: 0 });
  await auction.advance({ seconds: 541 });
  const mails = await auction.fetches();
  expect(mails).toHaveLength(2);
  expect(mails[0].text()).toContain("Set a new password with this code: ");
  expect(mails[1].json()).toEqual({ to: "ann@example.org", text: "The sale of a lamp ends in a minute." });
});

test("strangers only watch", async () => {
  const { anonymous } = start(app);
  await expect(anonymous.offer({ title: "a lamp", seconds: 60 })).rejects.toThrow("log in first");
  expect(await anonymous.lots()).toEqual([]);
});
