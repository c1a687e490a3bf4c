import { expect, start, test } from "replicator/test";
import app from "./app";
import expected from "./expected.json";

for (const [name, outcome] of Object.entries(expected)) {
  test(`${name} gives the result of better-sqlite3`, async () => {
    expect(await start(app).anonymous.outcome({ name })).toBe(outcome);
  });
}

test("a statement that is prepared at the top level sees each write", async () => {
  const { title, rename } = start(app).anonymous;
  expect(await title({ id: 1 })).toBe("Emma");
  expect(await rename({ name: "Sanditon" })).toBe(3);
  expect(await title({ id: 1 })).toBe("Sanditon");
});

test("what a service lacks is an error that says what to write", async () => {
  const { transaction, delete_with_limit } = start(app).anonymous;
  await expect(transaction()).rejects.toThrow("each request is one transaction");
  await expect(delete_with_limit()).rejects.toThrow("where id in (select");
});
