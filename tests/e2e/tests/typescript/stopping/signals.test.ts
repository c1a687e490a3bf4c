import { expect, start, test } from "replicator/test";

import app from "./app";
import cases from "./expected.json";
import { Model } from "./model";
import { randomFrom } from "./program.mjs";
import { drawProgram } from "./signals";

for (let seed = 1; seed <= 3 * cases.length; seed++) {
  test(`signals go where the model says, and none disappears without a trace: seed ${seed}`, async () => {
    const [time, random] = [new Date(Date.UTC(2030, 0)), randomFrom(seed + 99)];
    const [service, model] = [start(app, { time }), new Model(time.getTime(), drawProgram(seed))];
    const ann = service.anonymous;
    await ann.begin_signalled({ seed });
    await service.advance({ ms: 0 });
    for (let value = 1; !model.isOver; value++) {
      const [name, ms] = random(2) ? [random(25) ? "ab"[random(2)] : "stop", 0] : [undefined, 1_000 * random(10)];
      if (name) expect(await ann.send({ name, value })).toBe(true);
      if (name) model.send({ name, value });
      model.advance(ms);
      await service.advance({ ms });
      if (random(20) === 0) await service.swap();
      expect(await ann.notes()).toEqual(model.notes);
    }
    const lines = (signals, text) => signals.map(({ name }) => `run "it" ${text.replace("$", `the signal ${name}`)}`);
    const logs = [
      ...lines(model.unused, "has ended without taking $"),
      ...lines(model.wasted, "has used up $ in code that has changed nothing with it"),
    ];
    expect([
      (await service.runs())[0].status,
      [...new Set(await service.logs())].filter((line) => !line.includes("has lost a race")).sort(),
    ]).toEqual(["done", [...new Set(logs)].sort()]);
  });
}
