import { request, t } from "replicator";
import { expect, start, test } from "replicator/test";
import app from "./app";

test("packages work in the module", async () => {
  const { anonymous } = start(app);
  expect(await anonymous.age({ contact: { email: "a@b.example", age: "7" } })).toBe(7);
  await expect(anonymous.age({ contact: { email: "a", age: 7 } })).rejects.toThrow("email");
  expect(await anonymous.is_mate({ moves: ["f3", "e5", "g4", "Qh4"] })).toBe(true);
  expect(await anonymous.next_fits({ version: "1.2.9" })).toBe(true);
  expect(await anonymous.next_fits({ version: "1.3.0" })).toBe(false);
});

test("Drizzle's statements run", async () => {
  const { add_book, joined, related, titles, drizzle_transaction } = start(app).anonymous;
  for (const name of ["Emma", "'?"]) expect(await add_book({ by: "Austen", name })).toBe(1);
  const author = { id: 1, name: "Austen" };
  expect(await joined()).toEqual([{ author, book: { id: 1, authorId: 1, name: "Emma" } }]);
  expect(await related()).toEqual([{ author }]);
  expect(await titles({ id: 1 })).toEqual(["Emma", "'?"]);
  await expect(drizzle_transaction()).rejects.toThrow("each request is one transaction");
});

test("Kysely's statements run", async () => {
  const { add_author, rename, authors, kysely_transaction } = start(app).anonymous;
  expect([await add_author({ name: "Austen" }), await add_author({ name: "Evans" })]).toEqual([1n, 2n]);
  expect(await rename({ id: 2, name: "Eliot" })).toEqual([{ id: 2, name: "Eliot" }]);
  expect(await authors({ ids: [2, 3] })).toEqual(["Eliot"]);
  await expect(kysely_transaction()).rejects.toThrow("each request is one transaction");
});

test("a cache from a package is the author's variable, but a schema isn't", async () => {
  const $variables = request({}, t.record(t.list(t.string)), () => ({}));
  const service = start({ ...app, methods: { ...app.methods, $variables } });
  const operator = service.as("operator:long:variables");
  await operator.$variables();
  for (const email of ["a@b.example", "a"]) await service.anonymous.validate({ contact: { email, age: 7 } });
  await service.anonymous.add_book({ by: "Austen", name: "Emma" });
  await service.anonymous.add_author({ name: "Eliot" });
  await service.anonymous.stale_count();
  await service.anonymous.is_range({ text: "~1.3" });
  expect(await operator.$variables()).toEqual({ variables: ["app.ts: cachedCount"], packages: ["semver"] });
});

test("jose's tokens work in requests and webhooks until the log's time ends them", async () => {
  const [partner, shop] = [start(app), start(app)];
  await expect(partner.anonymous.public_key()).rejects.toThrow("no own key yet");
  await partner.anonymous.make_key();
  const token = await partner.as("ann").ticket();
  await shop.sql`insert into signing_key values ('partner', ${JSON.stringify(await partner.anonymous.public_key())})`;
  expect(await shop.anonymous.redeem({ token })).toContain("ann");
  const answer = await shop.webhook("link", { body: token });
  expect([answer.status, answer.headers["content-type"]]).toEqual([201, "application/json"]);
  expect(answer.text()).toContain("ann");
  expect((await shop.webhook("link", { body: token.replace(".e", ".f") })).status).toBe(400);
  expect((await shop.webhook("closed")).status).toBe(400);
  await shop.advance({ hours: 2 });
  await expect(shop.anonymous.redeem({ token })).rejects.toThrow("has expired");
});
