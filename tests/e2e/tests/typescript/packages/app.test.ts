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
