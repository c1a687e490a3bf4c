// Keeps a signal from a wait that has lost a race, where nobody would see it.
//
// The value of a wait passes from promise to promise. After `await Promise.race([isApproved(), cx.sleep(DAY)])` has
// timed out, it would pass from `cx.waitFor` to `isApproved`, and from there to the race, which is decided. If every way
// ends like that, the wait has lost. The signal then stays in its table, for this wait's next `await` or another wait.
//
// A way may also end at a callback that nobody awaits. That may be a handler, or a part of a race that is written by
// hand, and nothing tells which. It gets the signal. The difference matters only if the run then waits for that signal
// anew, so this is a fault, unless the author has said `always`.

import { native } from "./native.js";

/** @import { Execution, Wait } from "./execution.js" */

/**
 * Follows the value of `promise`. Returns undefined if it reaches one of the `roots`. `callbacks` has the promises of
 * the callbacks that nobody awaits.
 * @type {(promise: Promise<unknown>, roots: unknown[]) => {lostRaces: number, callbacks: unknown[]} | undefined}
 */
function findEnds(promise, roots) {
  /** @type {import("./native.js").Follower[]} */
  const ways = [[promise, false]];
  const [visited, ends] = [new Set(), { lostRaces: 0, callbacks: /** @type {unknown[]} */ ([]) }];
  for (let way = ways.pop(); way; way = ways.pop()) {
    const { 0: next, 1: hasCode } = way;
    if (next === null) ends.lostRaces++;
    if (next === null || visited.has(next)) continue;
    if (roots.includes(next)) return undefined;
    visited.add(next);
    const followers = native.followers(next);
    followers.forEach((follower) => ways.push([follower[0], hasCode || follower[1]]));
    if (hasCode && followers.length === 0) ends.callbacks.push(next);
  }
  return ends;
}

/** The waits for signals of one execution. */
export class Races {
  /** The promises of the function and of the clean-ups, which the run itself awaits. @type {Promise<unknown>[]} */
  roots = [];
  #execution;
  /** The signals that a callback has got, without the run going on in that step. @type {{name?: string, step: number}[]} */
  #doubts = [];

  /** @param {Execution} execution */
  constructor(execution) {
    this.#execution = execution;
  }

  /**
   * Returns a function that tells whether `wait` takes a pending signal now.
   * @type {(promise: Promise<unknown>, wait: Wait) => () => boolean}
   */
  watch(promise, wait) {
    const { end } = wait;
    wait.end = (json) => {
      if (json !== undefined) this.#addDoubt(wait, findEnds(promise, this.roots)?.callbacks ?? []);
      end(json);
    };
    let lostBefore = 0;
    return () => {
      const ends = findEnds(promise, this.roots);
      if (!ends || ends.callbacks.length > 0) return true;
      lostBefore ||= ends.lostRaces;
      // A promise that has been raced again since the signal came is being polled, and has lost only for lack of it.
      return ends.lostRaces === 0 || ends.lostRaces > lostBefore;
    };
  }

  /** @type {(wait: Wait, callbacks: unknown[]) => void} */
  #addDoubt({ message: name }, callbacks) {
    if (callbacks.length === 0) return;
    const doubt = { name, step: this.#execution.step };
    this.#doubts.push(doubt);
    // Awaiting a callback later ends the doubt. Both `await` and `then` read the promise's constructor.
    const get = () => {
      this.#doubts = this.#doubts.filter((other) => other !== doubt);
      return Promise;
    };
    for (const promise of callbacks) {
      const earlier = Object.getOwnPropertyDescriptor(promise, "constructor")?.get;
      Object.defineProperty(promise, "constructor", { get: () => (earlier?.(), get()), configurable: true });
    }
  }

  /** Fails if a new wait may be missing its signal. Without a `wait`, checks for the next round. @param {Wait} [wait] */
  check(wait) {
    if (this.#doubts.length === 0) return;
    const { step, replaying } = this.#execution;
    const earlier = this.#doubts.filter((doubt) => doubt.step !== step);
    const missed = earlier.find(({ name }) => !wait || name === wait.message);
    this.#doubts = earlier.filter(({ name }) => name !== missed?.name);
    if (missed && !replaying)
      this.#execution.fail(
        `the last signal ${missed.name} went to a callback that nothing awaited. For a race, use Promise.race or ` +
          "timeoutMs, and send it again. For a handler, give its cx.waitFor { always: true }",
      );
  }
}
