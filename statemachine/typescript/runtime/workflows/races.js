// Tells whether the code of a run still awaits a wait for a signal, or whether that wait has lost a race.
//
// The value of a wait passes from promise to promise. After `await Promise.race([isApproved(), cx.sleep(DAY)])` has
// timed out, it would pass from `cx.waitFor` to `isApproved`, and from there to the race, which is decided. If every
// path ends like that, the wait has lost. It then gets a signal only as a loan (loans.js).
//
// A path may also end at a promise or a callback that nobody awaits. That may be a handler, or a part of a race that is
// written by hand. Such a wait gets the signal, and loans.js takes it back if no code has received it.

import { native } from "./native.js";

/**
 * @typedef {object} Paths
 * @property {unknown[]} holders The promises that get the value, each after the promise that passes it on.
 * @property {boolean} isAwaited Whether a path reaches a root.
 * @property {boolean} isLost Whether the value can only reach races that are decided.
 * @property {number} lostRaces How many decided races the value reaches.
 * @property {boolean} hasCode Whether a callback or an async function gets the value.
 */

/**
 * Where the value of a signal has gone in its step.
 * @typedef {object} Delivery
 * @property {unknown} holder The first promise on its paths that is still pending, such as a `Promise.all`.
 * @property {boolean} isSeen Whether the value has reached the code of a root, or the code has thrown because of it.
 * @property {boolean} isHandled Whether the last promise that has been fulfilled on the paths holds `undefined`.
 * @property {boolean} wasAwaited Whether a path reached a root before.
 * @property {boolean} wasLost Whether the wait had lost before.
 * @property {() => boolean} isTakenLater Whether code has awaited or raced a promise after that had got the value.
 * @property {() => boolean} isHolderPending Whether the holder is still pending, and something follows it.
 * @property {() => boolean} isHolderAwaited Whether the holder is still pending, and a path from it reaches a root.
 * @property {() => boolean} hasLost Whether the wait had lost, or the value is no longer on its way to a root.
 * @property {() => (hasCalls: boolean) => boolean} watchHolder Call it before a step. Afterwards, its result says
 *   whether the step has completed the holder, and so has led to calls or to the code of a root.
 */

/** The promise of a `cx.waitFor`, in the graph of the run's promises. */
export class Listener {
  #promise;
  #roots;
  /** `lostRaces` when a signal was first pending for this lost wait. */
  #lostBefore = 0;

  /**
   * @param {unknown} promise
   * @param {unknown[]} roots The promises that the run itself awaits: of its function, and of its clean-ups.
   */
  constructor(promise, roots) {
    this.#promise = promise;
    this.#roots = roots;
  }

  /** Returns whether the wait takes a pending signal now. */
  takesSignal() {
    const { isLost, lostRaces } = this.findPaths();
    if (!isLost) return true;
    this.#lostBefore ||= lostRaces;
    // A promise that has been raced again since the signal came is being polled, and has lost only for lack of it.
    return lostRaces > this.#lostBefore;
  }

  /** Follows the value of the pending promise, as far as the roots. @returns {Paths} */
  findPaths() {
    /** @type {import("./native.js").Follower[]} */
    const open = [[this.#promise, false]];
    const holders = new Set();
    let [lostRaces, isAwaited, hasCode, hasHandler] = [0, false, false, false];
    for (let path = open.pop(); path; path = open.pop()) {
      const { 0: next, 1: isAfterCode } = path;
      hasCode ||= isAfterCode;
      if (next === null) lostRaces++;
      if (next === null || holders.has(next)) continue;
      holders.add(next);
      const isRoot = this.#roots.includes(next);
      const followers = isRoot ? [] : native.followers(next);
      followers.forEach((follower) => open.push([follower[0], isAfterCode || follower[1]]));
      isAwaited ||= isRoot;
      hasHandler ||= isAfterCode && followers.length === 0;
    }
    return { holders: [...holders], isAwaited, isLost: lostRaces > 0 && !isAwaited && !hasHandler, lostRaces, hasCode };
  }

  /**
   * Runs `deliver`, which gives the wait its signal, and returns where the value is.
   * @type {(deliver: () => void) => Delivery}
   */
  follow(deliver) {
    const paths = this.findPaths();
    deliver();
    const [holder, results] = [
      paths.holders.find(isPending),
      paths.holders.map((promise) => native.readPromise(promise)),
    ];
    const pathsOf = (/** @type {unknown} */ promise) => new Listener(promise, this.#roots).findPaths();
    // Code may keep these promises in variables, and read them later.
    const kept = paths.holders.filter((promise, at) => results[at][0] || !isPending(promise));
    kept.forEach((promise) => native.isFollowed(promise, true));
    return {
      holder,
      isSeen: this.#hasReachedRoot(paths) || results.some(([isFulfilled]) => isFulfilled === false),
      isHandled: results.findLast(([isFulfilled]) => isFulfilled)?.[1] === undefined,
      wasAwaited: paths.isAwaited,
      wasLost: paths.isLost,
      isTakenLater: () => kept.some((promise) => native.isFollowed(promise)),
      isHolderPending: () => isPending(holder),
      isHolderAwaited: () => pathsOf(holder).isAwaited,
      hasLost: () =>
        paths.isLost ||
        (paths.isAwaited && (this.#hasReachedRoot(paths) || !pathsOf(paths.holders.find(isPending)).isAwaited)),
      watchHolder: () => {
        const before = pathsOf(holder);
        const isSeen = (/** @type {boolean} */ hasCalls) =>
          this.#hasReachedRoot(before) || (hasCalls && before.isAwaited);
        return (hasCalls) => native.readPromise(holder)[0] === true && isSeen(hasCalls);
      },
    };
  }

  /** Whether all promises on `paths` before a root have settled since. @param {Paths} paths */
  #hasReachedRoot({ holders, isAwaited }) {
    const holder = holders.find(isPending);
    return isAwaited && (holder === undefined || this.#roots.includes(holder));
  }
}

/** Whether a promise is pending, and something follows it. @type {(promise: unknown) => boolean} */
const isPending = (promise) => native.followers(promise).length > 0;
