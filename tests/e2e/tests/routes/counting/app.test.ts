import { expect, start, test } from "replicator/test";

import app from "./app";

test("a handler that counts in a variable is a fault, and its request isn't executed", async () => {
  const service = start(app);
  const post = (path: string) => service.fetch(`/api/${path}`, { method: "POST", body: '{"name": "ann"}' });
  for (const name of ["hits", "limiter", "stats", "visits"]) {
    const fault = await post(name).then(() => "no fault", String);
    expect(fault).toContain(`the handler has changed a variable (app.ts: ${name})`);
  }
  expect(await (await post("harmless")).json()).toEqual(["hello ann", 0, 1]);
  expect(await (await post("harmless")).json()).toEqual(["hello ann", 1, 2]);
});

test("the log doesn't quote a body that is no JSON", async () => {
  const service = start(app);
  await service.fetch("/api/harmless", { method: "POST", body: '{"password": hunter2}' });
  const logs = (await service.logs()).join();
  expect([logs.includes("unexpected token in JSON"), logs.includes("hunter2")]).toEqual([true, false]);
});
