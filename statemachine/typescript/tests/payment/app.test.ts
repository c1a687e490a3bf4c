import { expect, start, test } from "replicator/test";

import app from "./app";

async function ordered() {
  const shop = start(app);
  const ann = shop.as("ann");
  const order = await ann.buy();
  const [charge] = await shop.fetches();
  return { shop, ann, order, charge };
}

test("a shipped order can't be cancelled", async () => {
  const { shop, ann, order, charge } = await ordered();
  await expect(ann.ship({ order })).rejects.toThrow("unpaid");
  await charge.answer({ json: {} });
  await ann.ship({ order });
  await expect(ann.cancel({ order })).rejects.toThrow("closed");
  expect(await shop.fetches()).toEqual([]);
  expect(await ann.payment({ order })).toBe("paid");
});

test("a cancelled order is refunded, although the API key was wrong for a while", async () => {
  const { shop, ann, order, charge } = await ordered();
  await ann.cancel({ order });
  await charge.answer({ json: {} });
  await expect(ann.ship({ order })).rejects.toThrow("closed");
  const [refund] = await shop.fetches();
  await expect(refund.answer({ status: 401 })).rejects.toThrow("rejects the API key");
  await shop.advance({ minutes: 1 });
  const [again] = await shop.fetches();
  expect(again.url).toBe("https://pay.example/refunds");
  expect(again.headers["idempotency-key"]).toBe(refund.headers["idempotency-key"]);
  await again.answer({ json: {} });
  expect(await ann.payment({ order })).toBe("refunded");
});

test("a declined card is recorded", async () => {
  const { ann, order, charge } = await ordered();
  await charge.answer({ status: 402 });
  expect(await ann.payment({ order })).toBe("declined");
});

test("a charge without an answer is recorded, also in a cancelled run", async () => {
  const { shop, ann, order, charge } = await ordered();
  await ann.cancel({ order });
  await charge.fail("lost");
  await shop.advance({ hours: 24 });
  const [again] = await shop.fetches();
  await again.fail("lost");
  expect(await ann.payment({ order })).toBe("charge unknown");
});

test("a charge stays unknown if the run is cancelled between two attempts", async () => {
  const { shop, ann, order, charge } = await ordered();
  await charge.fail("lost");
  await shop.advance({ minutes: 1 });
  const [again] = await shop.fetches();
  await expect(again.answer({ status: 401 })).rejects.toThrow("rejects the API key");
  await ann.cancel({ order });
  await shop.advance({ hours: 1 });
  expect(await shop.fetches()).toEqual([]);
  expect(await ann.payment({ order })).toBe("charge unknown");
});

test("a refund that the provider refuses stays unknown", async () => {
  const { shop, ann, order, charge } = await ordered();
  await charge.answer({ json: {} });
  await ann.cancel({ order });
  const [refund] = await shop.fetches();
  await refund.answer({ status: 400 });
  expect(await ann.payment({ order })).toBe("refund unknown");
});
