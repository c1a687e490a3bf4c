// Random programs of waits for signals, races, `Promise.all`, timeouts and callbacks. They use only `World`, so the same
// code runs in a module and on model.ts.

import { t } from "replicator";
import { signal, workflow } from "replicator/workflows";

import { note } from "./effects";
import { randomFrom } from "./program.mjs";

export type Mode = "alone" | "peek" | "always";
export interface World {
  now(): number;
  note(text: string): void;
  sleep(ms: number): Promise<unknown>;
  wait(mode: Mode, name: string, timeoutMs?: number): Promise<unknown>;
}

export const NAMES = ["a", "b", "c"];
export const signals = Object.fromEntries(NAMES.map((name) => [name, signal(name, t.int)]));

export async function program(world: World, seed: number) {
  const random = randomFrom(seed * 7919);
  const [drawMs, drawName] = [() => 1_000 * (1 + random(20)), () => NAMES[random(NAMES.length)]];
  // Most programs have a plain `waitFor` only before their first race. The others may break the rule anywhere.
  const [isCareless, plainStatements] = [random(3) === 0, random(3)];
  let [flag, callbacks]: [unknown, number] = [null, 0];

  function withCallback(promise: Promise<unknown>) {
    const id = callbacks++;
    const write = (value: unknown) => world.note(JSON.stringify([id, world.now(), value]));
    const choices = [
      (value: unknown) => void (flag = value),
      (value: unknown) => (flag = value),
      write,
      async (value: unknown) => [await write(value), value],
    ];
    return promise.then(choices[random(choices.length)]);
  }
  function begin(depth: number, isPlain: boolean): Promise<unknown> {
    const choice = random(depth === 0 ? 4 : isPlain ? 6 : 10);
    if (choice < 3) {
      const mode = isPlain || (isCareless && random(4) === 0) ? "alone" : random(3) ? "peek" : "always";
      return world.wait(mode, drawName(), choice ? undefined : drawMs());
    }
    if (choice === 3) return world.sleep(drawMs());
    if (choice < 6) return withCallback(begin(depth - 1, isPlain));
    const parts = Array.from({ length: 2 + random(2) }, () => withCallback(begin(depth - 1, false)));
    return choice < 8 ? Promise.race(parts) : Promise.all(parts);
  }
  for (let statement = 0; statement < 7; statement++) {
    const result = await begin(random(4), statement < plainStatements);
    world.note(JSON.stringify([world.now(), result, flag]));
  }
}

export const signalled = workflow({ seed: t.int }, (cx, { seed }) => {
  const wait = (mode: Mode, name: string, timeoutMs?: number) =>
    mode === "peek"
      ? cx.peek(signals[name], { timeoutMs })
      : cx.waitFor(signals[name], { timeoutMs, always: mode === "always" });
  return program({ now: Date.now, note, sleep: cx.sleep, wait }, seed);
});
