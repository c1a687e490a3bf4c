import { expect, start, test } from "replicator/test";

import app, { ways } from "./app";

test("a refusal undoes each kind of change", async () => {
  const { anonymous } = start(app);
  const before = await anonymous.state();
  for (const way of Object.keys(ways)) {
    await expect(anonymous.change({ way, refuses: true })).rejects.toThrow("no");
    expect([way, await anonymous.state()]).toEqual([way, before]);
  }
});

test("the state shows each of these changes", async () => {
  for (const way of Object.keys(ways)) {
    const { anonymous } = start(app);
    const before = await anonymous.state();
    await anonymous.change({ way, refuses: false });
    expect([way, (await anonymous.state()) === before]).toEqual([way, way === "nothing"]);
  }
});

test("a refusal undoes a timer", async () => {
  const running = start(app);
  const before = await running.anonymous.state();
  await expect(running.anonymous.schedule()).rejects.toThrow("no");
  await running.advance({ seconds: 5 });
  expect(await running.anonymous.state()).toBe(before);
});
