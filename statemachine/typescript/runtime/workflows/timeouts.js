// `setTimeout` as a wait of the run. Libraries pause with it between attempts, so a cancellation doesn't end it.

import { current, currentFor } from "./execution.js";
import { native } from "./native.js";

/** @type {(callback: (...args: unknown[]) => void, ms?: number, ...args: unknown[]) => number} */
export function setTimeout(callback, ms, ...args) {
  const execution = currentFor("setTimeout()", "cx.after()");
  if (typeof callback !== "function") throw new TypeError("the first argument of setTimeout() must be a function");
  const delay = Number.isFinite(Number(ms)) ? Number(ms) : 0;
  const isWork = execution.stopping.isPauseWork(delay);
  const end = () => {
    if (isWork) execution.stopping.countPause();
    callback(...args);
  };
  const wait = { label: "setTimeout", end, isWork };
  return execution.timeouts.push(execution.wait(wait, delay, (call) => native.after(delay, call)));
}

/** @type {(timeout: number) => void} */
export function clearTimeout(timeout) {
  current?.abandon(current.timeouts[timeout - 1], "clearTimeout");
}
