import { expect, start, test } from "replicator/test";

import app from "./app";

async function ordered() {
  const shop = start(app);
  const ann = shop.as("ann");
  const order = await ann.buy({ email: "ann@example.org", card: "pm_card_visa" });
  const [payment] = await shop.fetches();
  return { shop, payment, cancel: () => ann.cancel({ order }), progress: () => ann.progress({ order }) };
}

test("the ticket is sent an hour after the payment", async () => {
  const { shop, payment, progress } = await ordered();
  expect(payment.headers.authorization).toBe("Bearer {secret:stripe}");
  await payment.answer({ json: { id: "pi_1", status: "succeeded" } });
  await shop.swap();
  await shop.advance({ hours: 1 });
  const [mail] = await shop.fetches();
  await mail.answer({ json: { id: "1" } });
  expect(await progress()).toEqual({ isOver: true, events: ["paid", "sent"] });
});

test("a cancellation during the payment leads to a refund", async () => {
  const { shop, payment, cancel, progress } = await ordered();
  await cancel();
  await payment.answer({ json: { id: "pi_1", status: "succeeded" } });
  const [refund] = await shop.fetches();
  expect(refund.text()).toBe("payment_intent=pi_1");
  await refund.answer({ json: { id: "re_1" } });
  expect(await progress()).toEqual({ isOver: true, events: ["paid", "refunded"] });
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
  expect(await progress()).toEqual({ isOver: false, events: ["paid"] });
});

test("each payment has a key of its own, which isn't the library's", async () => {
  const { shop, payment } = await ordered();
  await payment.answer({ json: { id: "pi_1", status: "succeeded" } });
  await shop.as("ann").buy({ email: "ann@example.org", card: "pm_card_visa" });
  const [second] = await shop.fetches();
  expect(second.headers["idempotency-key"]).not.toBe(payment.headers["idempotency-key"]);
  expect(second.headers["idempotency-key"]).not.toContain("stripe");
});

test("a payment is sent again once the API key is right", async () => {
  const { shop, payment, progress } = await ordered();
  const rejection = { status: 401, json: { error: { type: "invalid_request_error", message: "Expired API key." } } };
  await expect(payment.answer(rejection)).rejects.toThrow("Expired API key.");
  await shop.advance({ minutes: 1 });
  const [again] = await shop.fetches();
  expect(again.headers["idempotency-key"]).toBe(payment.headers["idempotency-key"]);
  await again.answer({ json: { id: "pi_1", status: "succeeded" } });
  expect(await progress()).toEqual({ isOver: false, events: ["paid"] });
});
