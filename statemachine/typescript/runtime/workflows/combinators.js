// Keeps `Promise.race`, `any` and `all` from losing what comes after they have settled.
//
// A wait for a signal that has lost a race must not take the next signal, as nobody would see it. Promises don't tell
// who awaits them, so the promise of such a wait counts its uses, and those of the promises that `then` makes of it.
//
// `Promise.all` drops all errors but the first. If that one ends the run, it would hide a fault in another branch's
// clean-up, and half of that would take effect.

import { define } from "../globals/missing.js";
import { current, isEnding } from "./execution.js";
import { native } from "./native.js";

/** @import { Execution } from "./execution.js" */
/** @typedef {(promises: Promise<unknown>[]) => Promise<unknown>} Combinator */

/** The property with a promise's uses. Each is a function that tells whether it still wants the value. */
const USES = Symbol("uses");
let isCounting = true;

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

/** @type {(execution: Execution, promises: Promise<unknown>[], combine: Combinator) => Promise<unknown>} */
function race(execution, promises, combine) {
  const counted = promises.filter((promise) => USES in promise);
  if (counted.length > 0) {
    const { step } = execution;
    let isOver = false;
    // A race that ends at once may only ask whether a signal has come so far.
    const end = () => (isOver = execution.step > step);
    uncounted(() => combine(promises)).then(end, end);
    for (const promise of counted) Object(promise)[USES].push(() => !isOver);
  }
  return uncounted(() => combine(promises));
}

/** @type {typeof race} */
function all(execution, promises, combine) {
  /** @type {boolean | undefined} */
  let isFirstAnEnding;
  const check = (/** @type {unknown} */ error) => {
    isFirstAnEnding ??= isEnding(error);
    if (isFirstAnEnding && !isEnding(error)) execution.fail(native.describeError(error));
  };
  for (const promise of promises) promise.catch(check);
  return combine(promises);
}

export function watchCombinators() {
  for (const [name, watched] of Object.entries({ race, any: race, all })) {
    const builtIn = Reflect.get(Promise, name);
    /** @type {(this: unknown, values: Iterable<unknown>) => Promise<unknown>} */
    const combinator = function (values) {
      if (!current || this !== Promise) return builtIn.call(this, values);
      try {
        const items = [...values];
        return watched(
          current,
          uncounted(() => items.map((item) => Promise.resolve(item))),
          builtIn.bind(Promise),
        );
      } catch (error) {
        return Promise.reject(error);
      }
    };
    define(Promise, name, combinator);
  }
}
