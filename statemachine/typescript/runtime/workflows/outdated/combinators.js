// Keeps `Promise.race`, `any` and `all` from losing what comes after they have settled.
//
// A wait for a signal that has lost a race must not take the next signal, as nobody would see it. Promises don't tell
// who awaits them, so the promise of such a wait counts its uses, and those of the promises that are made of it.
//
// `Promise.all` drops all errors but the first. If that one ends the run, it would hide a fault in another branch's
// clean-up, and half of that would take effect.

import { define } from "../../globals/missing.js";
import { current, isEnding } from "../execution.js";
import { native } from "../native.js";
import { stoppingOf } from "./stopping.js";

/** @import { Execution } from "../execution.js" */

/** The property with a promise's uses. Each is a function that tells whether it still wants the value. */
const USES = Symbol("uses");
let isCounting = true;

/** @type {(promise: Promise<unknown>) => (() => boolean)[]} */
const usesOf = (promise) => Object(promise)[USES];

/** @type {<T>(action: () => T) => T} */
function uncounted(action) {
  const wasCounting = isCounting;
  isCounting = false;
  try {
    return action();
  } finally {
    isCounting = wasCounting;
  }
}

/**
 * Returns a function that tells whether the value of `promise` is wanted. It is, unless all its uses are lost races.
 * @type {(promise: Promise<unknown>) => () => boolean}
 */
export function countUses(promise) {
  /** @type {(() => boolean)[]} */
  const uses = [];
  define(promise, USES, uses);
  // `await` doesn't call `then`, but it reads the constructor.
  Object.defineProperty(promise, "constructor", {
    get() {
      if (isCounting) uses.push(() => true);
      return Promise;
    },
  });
  for (const method of [Promise.prototype.then, Promise.prototype.finally]) {
    define(promise, method.name, (/** @type {unknown[]} */ ...callbacks) => {
      const next = uncounted(() => Reflect.apply(method, promise, callbacks));
      if (isCounting) uses.push(countUses(next));
      return next;
    });
  }
  return () => uses.length === 0 || uses.some((isWanted) => isWanted());
}

/**
 * Counts a combination as a use of its promises, for as long as it is pending and wanted itself.
 * @type {(promises: Promise<unknown>[], combine: () => Promise<unknown>) => Promise<unknown>}
 */
function combineCounted(promises, combine) {
  const counted = promises.filter((promise) => USES in promise);
  if (counted.length === 0) return combine();
  const begunIn = current?.step;
  /** @type {number | undefined} */
  let endedIn;
  const end = () => (endedIn = current?.step);
  // A handler on the result itself would hide its unhandled rejection.
  uncounted(combine).then(end, end);
  const result = uncounted(combine);
  const isWanted = countUses(result);
  for (const promise of counted) {
    const uses = usesOf(promise);
    // A promise that is used again in a race that ends at once is being polled, so it must go on waiting.
    const at = uses.length;
    const isPolled = () => at > 0 && at === uses.length - 1 && endedIn === begunIn;
    uses.push(() => (endedIn === undefined || isPolled()) && isWanted());
  }
  return result;
}

/** @type {(execution: Execution, promises: Promise<unknown>[]) => void} */
function failAtLateErrors(execution, promises) {
  /** @type {boolean | undefined} */
  let isFirstAnEnding;
  const check = (/** @type {Error | undefined} */ error) => {
    isFirstAnEnding ??= isEnding(error);
    const isRegular = isEnding(error) || isEnding(error?.cause) || error?.name === "AbortError";
    if (isFirstAnEnding && stoppingOf(execution).isAborting && !isRegular)
      execution.fail(`${native.describeError(error)}. Promise.all had failed already, so catch this in its branch`);
  };
  uncounted(() => promises.forEach((promise) => promise.catch(check)));
}

/**
 * Warns if a signal ends an `async` function that has lost a race, and that nobody awaits. As in Node.js, such a function
 * goes on.
 * @type {(execution: Execution, promises: Promise<unknown>[], combine: () => Promise<unknown>) => void}
 */
function watchLosers(execution, promises, combine) {
  /** @type {(loser: Promise<unknown>, watchedFrom: number) => void} */
  const check = (loser, watchedFrom) => {
    const { takesSignal, message } = stoppingOf(execution).lastWait ?? {};
    if (takesSignal && execution.step > watchedFrom && !usesOf(loser).some((isWanted) => isWanted()))
      execution.warn(`has given the signal ${message} to a function that has lost a race: race cx.waitFor() itself`);
  };
  const watch = () => {
    if (!execution.waits.values().some((wait) => wait.takesSignal)) return;
    for (const loser of promises) {
      if (USES in loser) continue;
      const end = check.bind(null, loser, execution.step);
      loser.then(end, end);
      countUses(loser);
    }
  };
  // A function may begin to wait for its signal at once, or during the race.
  watch();
  uncounted(combine).then(watch, watch);
}

export function watchCombinators() {
  for (const name of ["race", "any", "all", "allSettled"]) {
    const builtIn = Reflect.get(Promise, name);
    /** @type {(this: unknown, values: Iterable<unknown>) => Promise<unknown>} */
    const combinator = function (values) {
      if (!current || current.form !== native.outdatedForm || this !== Promise) return builtIn.call(this, values);
      try {
        const items = [...values];
        const promises = uncounted(() => items.map((item) => Promise.resolve(item)));
        const combine = () => builtIn.call(Promise, promises);
        if (name === "all") failAtLateErrors(current, promises);
        if (name === "race" || name === "any") watchLosers(current, promises, combine);
        return combineCounted(promises, combine);
      } catch (error) {
        return Promise.reject(error);
      }
    };
    define(Promise, name, combinator);
  }
}
