import type { QueryContext } from "replicator";
import { expect, start, test } from "replicator/test";

import app from "./app";

test("a paid seat gets a ticket, and an unpaid seat is released", async () => {
  const hall = start(app);
  const ann = hall.as("ann");
  await expect(hall.anonymous.book({ seat: "A1" })).rejects.toThrow("log in first");
  await ann.book({ seat: "A1" });
  await ann.book({ seat: "A2" });
  await ann.pay({ seat: "A1", to: "ann@example.org" });
  const [mail] = await hall.fetches();
  expect(mail.headers.authorization).toBe("Bearer {secret:mail}");
  expect(mail.json()).toEqual({ to: "ann@example.org", text: "Your seat is A1." });
  await mail.fail("no answer");
  expect(await hall.logs()).toEqual(["no ticket for A1: no answer"]);
  await hall.advance({ minutes: 14, seconds: 58 });
  expect((await hall.webhook("slack_command", { form: { text: "A2" } })).json()).toEqual({ text: "taken" });
  await hall.advance({ seconds: 4 });
  expect((await hall.webhook("slack_command", { form: { text: "A1" } })).json()).toEqual({ text: "taken" });
  expect((await hall.webhook("slack_command", { form: { text: "A2" } })).json()).toEqual({ text: "free" });
});

test("a command without a seat is refused", async () => {
  const hall = start(app);
  for (const body of ["", "text="]) {
    const answer = await hall.webhook("slack_command", { body });
    expect([answer.status, answer.text()]).toEqual([400, "which seat?"]);
  }
});

test("offers come in pages until the night", async () => {
  const hall = start(app);
  await hall.anonymous.offer({ seat: "A1", price: 9 });
  await hall.anonymous.offer({ seat: "A2", price: 5 });
  await hall.anonymous.offer({ seat: "A2", price: 5 }); // A repetition changes nothing.
  await hall.anonymous.offer({ seat: "A3", price: 0 });
  expect((await hall.anonymous.cheapest()).map(({ seat }) => seat)).toEqual(["A3", "A2", "A1"]);
  expect(await hall.anonymous.cheapest({ after: { seat: "A2", price: 5 } })).toEqual([{ seat: "A1", price: 9 }]);
  await hall.advance({ hours: 25 });
  expect(await hall.anonymous.cheapest()).toEqual([]);
});

test("only the challenge needs no signature", async () => {
  const hall = start(app);
  const challenge = await hall.webhook("message", { method: "GET", query: { "hub.challenge": "7" }, unsigned: true });
  expect(challenge.text()).toBe("7");
  expect((await hall.webhook("message", { unsigned: true })).status).toBe(401);
  expect((await hall.webhook("message", {})).text()).toBe("thanks");
});

test("a user has a profile and a private topic", async () => {
  const hall = start(app);
  await hall.logIn("openid:https://id.example#7", { name: "Ann", email: "ann@example.org" });
  expect(await hall.sql`select name, email from profile`).toEqual([{ name: "Ann", email: null }]);
  await hall.logIn("openid:https://id.example#7", { name: "Ann", email: "ann@example.org", isEmailVerified: true });
  expect(await hall.sql`select name, email from profile`).toEqual([{ name: "Ann", email: "ann@example.org" }]);
  const mayFollow = (user: string | null) => app.topics?.({ user } as QueryContext, "messages/account:Ann");
  expect(["account:Ann", "account:Bob", null].map(mayFollow)).toEqual([true, false, false]);
  expect(app.topics?.({ user: null } as QueryContext, "seats")).toBe(true);
});

test("a visitor has a cart, but can't book", async () => {
  const hall = start(app);
  await expect(hall.anonymous.addToCart({ item: "tea" })).rejects.toThrow("no login secret");
  await hall.as("login:1").addToCart({ item: "tea" });
  await expect(hall.as("login:1").book({ seat: "A1" })).rejects.toThrow("log in first");
  expect(await hall.sql`select * from cart`).toEqual([{ owner: "login:1", item: "tea" }]);
});
