// `setTimeout` as a wait of the run. Libraries pause with it between attempts, so a cancellation doesn't end it.

import { current, currentFor } from "./execution.js";
import { native } from "./native.js";

const [PAUSE_MAX_MS, CLEAN_UP_PAUSE_MAX_MS, LATE_PAUSES_MAX] = [60_000, 3_600_000, 20];

/**
 * Whether a timeout is a pause between a library's attempts, or within a clean-up. The limits tell these from deadlines
 * and from endless loops.
 * @type {(execution: import("./execution.js").Execution, ms: number) => boolean}
 */
function isPauseInWork(execution, ms) {
  const isPause = execution.isInCleanUp
    ? ms <= CLEAN_UP_PAUSE_MAX_MS
    : ms <= PAUSE_MAX_MS && execution.retryStep === execution.step;
  return isPause && execution.latePauses < LATE_PAUSES_MAX;
}

/** @type {(callback: (...args: unknown[]) => void, ms?: number, ...args: unknown[]) => number} */
export function setTimeout(callback, ms, ...args) {
  const execution = currentFor("setTimeout()", "cx.after()");
  if (typeof callback !== "function") throw new TypeError("the first argument of setTimeout() must be a function");
  const delay = Number.isFinite(Number(ms)) ? Number(ms) : 0;
  const isWork = isPauseInWork(execution, delay);
  const end = () => {
    if (isWork && (execution.outcome || execution.isCancelled)) execution.latePauses++;
    callback(...args);
  };
  const wait = { label: "setTimeout", end, isWork };
  return execution.timeouts.push(execution.wait(wait, delay, (call) => native.after(delay, call)));
}

/** @type {(timeout: number) => void} */
export function clearTimeout(timeout) {
  current?.abandon(current.timeouts[timeout - 1], "clearTimeout");
}
