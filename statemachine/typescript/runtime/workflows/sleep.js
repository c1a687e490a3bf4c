// `cx.sleep`, and the timeouts of the waits for signals.

import { native } from "./native.js";

/** @import { Execution, Wait } from "./execution.js" */

/**
 * Begins a wait that ends after `ms` at the latest, and returns its id.
 * @type {(execution: Execution, wait: Wait, ms: number) => string}
 */
export function waitAtMost(execution, wait, ms) {
  if (typeof ms !== "number" || Number.isNaN(ms))
    throw new TypeError(`the time of ${wait.label} must be a number of milliseconds`);
  wait.deadline = Date.now() + ms;
  return execution.wait(wait, native.hash(0, `${ms}`), (call) => (ms === Infinity ? null : native.after(ms, call)));
}

/** @type {(execution: Execution, ms: number) => Promise<unknown>} */
export function sleep(execution, ms) {
  const { promise, resolve } = Promise.withResolvers();
  waitAtMost(execution, { kind: "sleep", label: "cx.sleep", end: resolve }, ms);
  return promise;
}
