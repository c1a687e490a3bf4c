// Random programs of waits, races, `Promise.all`, timeouts and signals. model.ts says what they must do.

import { t } from "replicator";
import { signal, workflow } from "replicator/workflows";

import { note } from "./effects";
import { randomFrom } from "./program.mjs";

export type Tree =
  | { kind: "wait"; name: string; ms?: number }
  | { kind: "sleep"; ms: number }
  | { kind: "all" | "race" | "helper"; parts: Tree[] };
/** The run awaits `tree`, and notes the result. With `isStoppable`, `tree` races against the signal `stop`. */
export type Statement = { tree: Tree; isStoppable: boolean };

export const signals = { a: signal("a", t.int), b: signal("b", t.int), stop: signal("stop", t.int) };

export function drawProgram(seed: number): Statement[] {
  const random = randomFrom(seed * 7919);
  const [drawMs, drawName] = [() => 1_000 * (1 + random(20)), () => "ab"[random(2)]];
  function drawTree(depth: number): Tree {
    const parts = (count: number) => Array.from({ length: count }, () => drawTree(depth - 1));
    const choice = random(depth ? 9 : 4);
    if (choice < 3) return { kind: "wait", name: drawName(), ms: choice ? undefined : drawMs() };
    if (choice === 3) return { kind: "sleep", ms: drawMs() };
    if (choice === 4) return { kind: "helper", parts: parts(1) };
    return { kind: choice < 7 ? "all" : "race", parts: parts(2 + random(2)) };
  }
  // The first statement makes the wait for `stop` lose a race, or win it.
  return Array.from({ length: 6 }, (_, at) => ({ tree: drawTree(random(4)), isStoppable: !at || !random(4) }));
}

export const signalled = workflow({ seed: t.int }, async (cx, { seed }) => {
  let stoppedBy = null;
  const stop = cx.waitFor(signals.stop).then((value) => void (stoppedBy = value));
  function begin(tree: Tree): Promise<unknown> {
    if (tree.kind === "wait") return cx.waitFor(signals[tree.name], { timeoutMs: tree.ms });
    if (tree.kind === "sleep") return cx.sleep(tree.ms);
    const parts = tree.parts.map(begin);
    if (tree.kind === "helper") return (async () => [await parts[0]])();
    return tree.kind === "all" ? Promise.all(parts) : Promise.race(parts);
  }
  for (const { tree, isStoppable } of drawProgram(seed)) {
    const result = await (isStoppable ? Promise.race([stop, begin(tree)]) : begin(tree));
    note(JSON.stringify([Date.now(), result, stoppedBy]));
  }
});
