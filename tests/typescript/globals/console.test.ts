// What `console` shows in another form than Node.js. The judge compares the rest.

import { expect, start, test } from "replicator/test";

import app from "./app";

test("console shows errors and cycles", async () => {
  const service = start(app);
  await service.anonymous.write({ code: "const a = {}; a.self = a; console.log(a); console.log(new TypeError('no'))" });
  const [cycle, error] = await service.logs();
  expect([cycle, error.split("\n")[0]]).toEqual(["{ self: [Circular] }", "TypeError: no"]);
});
