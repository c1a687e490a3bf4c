// What the engine tells `module check` and `module activate` about variables.
import { request, t } from "replicator";
import { expect, start, test } from "replicator/test";

import app, { WAYS } from "./app";

const $variables = request({}, t.record(t.list(t.string)), () => ({}));

test("each way to keep a value is named, and reading is none", async () => {
  const service = start({ ...app, methods: { ...app.methods, $variables } }, { config: { list: [] } });
  const changed = async () => (await service.as("operator:long:variables").$variables()).variables;
  await expect(service.anonymous.$variables()).rejects.toThrow("$variables");
  await changed();
  await service.anonymous.read();
  expect(await changed()).toEqual([]);
  await service.anonymous.count();
  expect(await changed()).toEqual(["app.ts: calls"]);
  for (const way of Object.keys(WAYS)) await service.anonymous.keep({ way });
  expect((await changed()).sort()).toEqual(Object.keys(WAYS).sort());
});

test("the first question counts from the end of init", async () => {
  const begin = () => start({ ...app, methods: { ...app.methods, $variables } }, { config: { list: [] } });
  const [reading, keeping] = [begin(), begin()];
  await reading.anonymous.read();
  expect((await reading.as("operator:long:variables").$variables()).variables).toEqual([]);
  for (const way of Object.keys(WAYS)) await keeping.anonymous.keep({ way });
  const { variables } = await keeping.as("operator:long:variables").$variables();
  expect(variables.sort()).toEqual(Object.keys(WAYS).sort());
});
