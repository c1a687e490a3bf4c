// The globals that wait for something outside of the call: `fetch`, `setTimeout` and `AbortSignal.timeout`.
//
// Every service has them, because packages mention them while they load. But only a workflow can wait. Anywhere else
// they throw, and name the function of `cx` that does the job.

import { native } from "../native.js";

/** @import { Execution } from "../workflows/execution.js" */
/** @import { RequestOptions, Response } from "./web/messages.js" */
/**
 * The implementation of the globals. `current` returns the workflow that is running.
 * @typedef {typeof import("../workflows/timeouts.js") & typeof import("../workflows/fetch.js") &
 *   {current: () => Execution | null | undefined}} Waits
 */

/** Undefined in a service without workflows. @type {Waits} */
let waits;

/** @type {(provided: Waits) => void} */
export const provideWaits = (provided) => void (waits = provided);

/** What to use outside of a workflow, by callee. */
const INSTEAD = new Map([
  ["fetch", "cx.fetch()"],
  ["setTimeout", "cx.after()"],
  ["AbortSignal.timeout", "cx.fetch(), with its timeoutMs"],
]);

/** @type {(call: string) => string} */
const explain = (call) =>
  `${call}() works only in a workflow(), because other calls can't wait. Use ${INSTEAD.get(call)}`;

/**
 * Returns the error of the callee `call`, if it waits and the service has no workflows.
 * @type {(call: string) => string | undefined}
 */
export const explainFutileWait = (call) => (!waits && INSTEAD.has(call) ? explain(call) : undefined);

/** @type {(call: string) => Execution} */
function currentFor(call) {
  const execution = waits?.current();
  if (execution) return execution;
  const message = explain(call);
  // A package may catch the error.
  native.logOnce(`warning: ${message}`);
  throw new TypeError(message);
}

/** @type {(input: unknown, options?: RequestOptions) => Promise<Response>} */
export function fetch(input, options) {
  try {
    const execution = currentFor("fetch");
    return waits.fetch(execution, input, options);
  } catch (error) {
    return Promise.reject(error);
  }
}

/** @type {(callback: (...args: unknown[]) => void, ms?: number, ...args: unknown[]) => number} */
export function setTimeout(callback, ms, ...args) {
  const execution = currentFor("setTimeout");
  if (typeof callback !== "function") throw new TypeError("the first argument of setTimeout() must be a function");
  return waits.setTimeout(execution, () => callback(...args), ms);
}

/** Sets the timer of `AbortSignal.timeout`. @type {(abort: () => void, ms: number) => void} */
export function setDeadline(abort, ms) {
  const execution = currentFor("AbortSignal.timeout");
  waits.setDeadline(execution, abort, ms);
}

/** @type {(timeout: number) => void} */
export function clearTimeout(timeout) {
  // The ids of the service's own timers are texts.
  if (typeof timeout === "string" && timeout)
    throw new TypeError("clearTimeout() ends no timer of cx. Use cx.cancel()");
  const execution = waits?.current();
  if (execution) waits.clearTimeout(execution, timeout);
}
