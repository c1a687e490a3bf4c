// `setTimeout` as a wait of the run. Libraries pause with it between their attempts.

import { current, currentFor } from "./execution.js";
import { native } from "./native.js";

/** @import { Execution, Wait } from "./execution.js" */

/** @type {(ms: unknown) => number} */
const asDelay = (ms) => (Number.isFinite(Number(ms)) ? Number(ms) : 0);

/** @type {(execution: Execution, wait: Wait, delay: number) => string} */
const beginWait = (execution, wait, delay) => execution.wait(wait, delay, (call) => native.after(delay, call));

/** @type {(callback: (...args: unknown[]) => void, ms?: number, ...args: unknown[]) => number} */
export function setTimeout(callback, ms, ...args) {
  const execution = currentFor("setTimeout()", "cx.after()");
  if (typeof callback !== "function") throw new TypeError("the first argument of setTimeout() must be a function");
  const delay = asDelay(ms);
  const end = () => callback(...args);
  return execution.timeouts.push(beginWait(execution, { kind: "timeout", label: "setTimeout", end, delay }, delay));
}

/**
 * Sets the timer of `AbortSignal.timeout`. As in Node.js, nothing waits for it.
 * @type {(abort: () => void, ms: number) => void}
 */
export function setDeadline(abort, ms) {
  const execution = currentFor("AbortSignal.timeout()", "the timeoutMs of cx.fetch()");
  beginWait(execution, { kind: "deadline", label: "setTimeout", end: abort }, asDelay(ms));
}

/** @type {(timeout: number) => void} */
export function clearTimeout(timeout) {
  current?.abandon(current.timeouts[timeout - 1], "clearTimeout");
}
