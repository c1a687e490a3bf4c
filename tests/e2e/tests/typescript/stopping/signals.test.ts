import { expect, start, test } from "replicator/test";

import app from "./app";
import cases from "./expected.json";
import { Model } from "./model";
import { randomFrom } from "./program.mjs";
import { NAMES } from "./signals";

const SEEDS = Array.from({ length: 3 * cases.length }, (_, at) => at + 1);
const TIME = new Date(Date.UTC(2030, 0));
const FAULT = /signals\.ts:\d+: cx\.waitFor [abc] must be all that the run waits for/;

type Event = { signal?: { name: string; value: number }; ms: number; swaps: boolean };

/** Plays random events on the model until its run ends or fails, and calls `repeat` after each. */
async function play(seed: number, repeat: (event: Event, model: Model) => Promise<void> = async () => {}) {
  const [model, random] = [new Model(TIME.getTime()), randomFrom(seed + 99)];
  await model.begin(seed);
  await repeat({ ms: 0, swaps: false }, model);
  for (let value = 1; model.status === "waiting"; value++) {
    const signal = random(3) ? undefined : { name: NAMES[random(NAMES.length)], value };
    const ms = signal ? 0 : 1_000 * random(10);
    await (signal ? model.send({ ...signal }) : model.advance(ms));
    await repeat({ signal, ms, swaps: random(20) === 0 }, model);
  }
  return model;
}

for (const seed of SEEDS) {
  test(`a program gives the model's result, or fails at the start of its race: seed ${seed}`, async () => {
    const service = start(app, { time: TIME });
    const ann = service.anonymous;
    await ann.begin_signalled({ seed });
    const { status, unread } = await play(seed, async ({ signal, ms, swaps }, model) => {
      if (swaps) await service.swap();
      if (signal) expect(await ann.send(signal)).toBe(true);
      if (model.status === "failing") await expect(service.advance({ ms })).rejects.toThrow(FAULT);
      else await service.advance({ ms });
      expect(await ann.notes()).toEqual(model.notes);
    });
    const [[run], logs] = [await service.runs(), await service.logs()];
    const unreadLines = unread.map((name) => `run "it" has ended without taking the signal ${name}`);
    if (status === "failing") expect([run.status, logs.map((line) => FAULT.test(line))]).toEqual(["waiting", [true]]);
    else expect([run.status, logs.sort()]).toEqual(["done", unreadLines.sort()]);
  });
}

test("the first seeds have programs that end, that leave signals unread, and that fail after some steps", async () => {
  const models = await Promise.all(Array.from({ length: 30 }, (_, at) => play(at + 1)));
  const done = models.filter(({ status }) => status === "done");
  expect(done.length).toBeGreaterThan(15);
  expect(done.filter(({ unread }) => unread.length > 0).length).toBeGreaterThan(2);
  expect(models.filter(({ status, notes }) => status === "failing" && notes.length > 0).length).toBeGreaterThan(2);
});
