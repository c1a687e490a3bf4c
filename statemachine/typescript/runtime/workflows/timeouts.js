// `setTimeout` as a wait of the run. Libraries pause with it between their attempts.

import { native } from "./native.js";

/** @import { Execution, Wait } from "./execution.js" */

/** @type {(ms: unknown) => number} */
const asDelay = (ms) => (Number.isFinite(Number(ms)) ? Number(ms) : 0);

/** @type {(execution: Execution, wait: Wait, delay: number) => string} */
const beginWait = (execution, wait, delay) => execution.wait(wait, delay, (call) => native.after(delay, call));

/** @type {(execution: Execution, end: () => void, ms?: number) => number} */
export function setTimeout(execution, end, ms) {
  return execution.timeouts.push(beginWait(execution, { kind: "timeout", label: "setTimeout", end }, asDelay(ms)));
}

/**
 * Sets the timer of `AbortSignal.timeout`. As in Node.js, nothing waits for it.
 * @type {(execution: Execution, abort: () => void, ms: number) => void}
 */
export function setDeadline(execution, abort, ms) {
  beginWait(execution, { kind: "deadline", label: "setTimeout", end: abort }, asDelay(ms));
}

/** @type {(execution: Execution, timeout: number) => void} */
export function clearTimeout(execution, timeout) {
  execution.abandon(execution.timeouts[timeout - 1], "clearTimeout");
}
