// The waits for signals, and the rule that keeps a signal from going to a wait that has lost a race.
//
// A promise can't be withdrawn, and only the author knows whether a value in a lost race is still wanted. So each wait
// has a mode:
//
// - "alone": `cx.waitFor` takes the oldest value. It must be the run's only open wait, so it can't lose a race.
// - "peek": `cx.peek` gets the oldest value and leaves it queued, so it may lose.
// - "always": `cx.waitFor` with that option takes the oldest value, whatever else the run waits for.

import { checkOptions } from "../errors.js";
import { wakeCall } from "./execution.js";
import { native } from "./native.js";
import { waitAtMost } from "./sleep.js";
import { hasMessage } from "./tables.js";

/** @import { Execution, Wait } from "./execution.js" */
/** @typedef {{name: string, type: import("../types.js").Type}} Signal */

const REMEDIES =
  "If the signal comes only once, write cx.peek, which leaves it queued. For several values or a deadline, await each " +
  "cx.waitFor by itself, with timeoutMs. Give { always: true } only to a wait whose value your code always uses";

/** @type {(signal: Signal) => Signal} */
export function asSignal(signal) {
  if (!signal?.type) throw new TypeError('expected a signal, declared as in signal("approved", t.boolean)');
  return signal;
}

/** @type {(execution: Execution, signal: Signal, options?: {timeoutMs?: number, always?: boolean}) => Promise<unknown>} */
export function waitFor(execution, signal, options = {}) {
  checkOptions("the second argument of cx.waitFor()", options, ["timeoutMs", "always"]);
  return beginWait(execution, options.always ? "always" : "alone", asSignal(signal), options.timeoutMs ?? Infinity);
}

/** @type {(execution: Execution, signal: Signal, options?: {timeoutMs?: number}) => Promise<unknown>} */
export function peek(execution, signal, options = {}) {
  checkOptions("the second argument of cx.peek()", options, ["timeoutMs"]);
  return beginWait(execution, "peek", asSignal(signal), options.timeoutMs ?? Infinity);
}

/** @type {(execution: Execution, mode: Wait["mode"], signal: Signal, timeoutMs: number) => Promise<unknown>} */
function beginWait(execution, mode, { name, type }, timeoutMs) {
  const { run, signalWaits } = execution;
  const { promise, resolve } = Promise.withResolvers();
  /** @type {Wait} */
  const wait = {
    kind: "signal",
    mode,
    label: `${mode === "peek" ? "cx.peek" : "cx.waitFor"} ${name}`,
    // A new version may turn a `cx.waitFor` into a `cx.peek` while its runs wait.
    formerLabel: mode === "peek" ? `cx.waitFor ${name}` : undefined,
    message: name,
    end(json) {
      if (json === undefined) return resolve(undefined);
      execution.dropped?.checkJson(`the signal ${name}`, type, json);
      resolve(type.parse(json, name));
    },
    take() {
      if (!hasMessage(run.id, name)) return { value: undefined };
      // A signal has come in time, but this call has reached its limit on messages.
      run.waits[id].timer = native.after(0, wakeCall(run, id));
      return undefined;
    },
  };
  const id = waitAtMost(execution, wait, timeoutMs);
  if (mode === "alone") execution.aloneIds.push(id);
  // Reading the line costs much fuel, so a replay skips that for the waits that have ended.
  if (mode === "alone" && (id in run.waits || signalWaits)) wait.place = native.location();
  signalWaits?.set(id, wait);
  return promise;
}

/** Throws if a wait in the mode "alone" is open beside another wait. @param {Execution} execution */
export function checkAlone(execution) {
  const { waits } = execution;
  if (waits.size < 2) return;
  execution.aloneIds = execution.aloneIds.filter((id) => waits.has(id));
  const alone = waits.get(execution.aloneIds[0]);
  if (!alone) return;
  // A request leaves the timer of its `AbortSignal.timeout` behind, and nothing waits for that timer.
  const isLeftOver = (/** @type {Wait} */ { kind, step }) => kind === "deadline" && Number(step) < Number(alone.step);
  const other = waits.values().find((wait) => wait !== alone && !isLeftOver(wait));
  if (!other) return;
  const label = other.kind === "deadline" ? "AbortSignal.timeout" : other.label;
  const origin = Number(other.step) < Number(alone.step) ? ", which is still open from an earlier step" : "";
  throw failNotAlone(execution, alone, `the run also waits for ${label}${origin}`);
}

/** Returns the error for a `wait` that breaks the rule. @type {(execution: Execution, wait: Wait, how: string) => Error} */
export function failNotAlone(execution, { place, label }, how) {
  const why = `${label} must be all that the run waits for, but ${how}. ${REMEDIES}`;
  return execution.fail(place ? `${place}: ${why}` : why);
}
