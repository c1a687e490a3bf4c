import { expect, start, test } from "replicator/test";

import app from "./app";

async function ordered() {
  const shop = start(app);
  const ann = shop.as("ann");
  const order = await ann.buy({ email: "ann@example.org", card: "pm_card_visa" });
  const [payment] = await shop.fetches();
  return { shop, payment, progress: () => ann.progress({ order }) };
}

test("a review is asked for three days after the payment", async () => {
  const { shop, payment, progress } = await ordered();
  expect(payment.headers.authorization).toBe("Bearer {secret:stripe}");
  await payment.answer({ json: { id: "pi_1", status: "succeeded" } });
  await shop.swap();
  await shop.advance({ days: 3 });
  const [mail] = await shop.fetches();
  await mail.answer({ json: { id: "1" } });
  expect(await progress()).toEqual({ isOver: true, events: ["succeeded", "asked"] });
});

test("a declined card ends the order", async () => {
  const { payment, progress } = await ordered();
  await payment.answer({ status: 402, json: { error: { type: "card_error", message: "Declined." } } });
  expect(await progress()).toEqual({ isOver: true, events: ["declined"] });
});

test("a payment with an unknown result is sent again with its key", async () => {
  const { shop, payment, progress } = await ordered();
  await shop.advance({ minutes: 10 });
  await payment.fail("timeout");
  await shop.advance({ minutes: 1 });
  const [again] = await shop.fetches();
  expect(again.headers["idempotency-key"]).toBe(payment.headers["idempotency-key"]);
  await again.answer({ json: { id: "pi_1", status: "succeeded" } });
  expect(await progress()).toEqual({ isOver: false, events: ["succeeded"] });
});
