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
 * Follows the value of `promise`. Returns undefined if it reaches one of the `roots`.
 * @type {(promise: Promise<unknown>, roots: unknown[]) => {lostRaces: number, hasCallback: boolean} | undefined}
 */
function findEnds(promise, roots) {
  /** @type {import("./native.js").Follower[]} */
  const ways = [[promise, false]];
  const [visited, ends] = [new Set(), { lostRaces: 0, hasCallback: false }];
  for (let way = ways.pop(); way; way = ways.pop()) {
    const { 0: next, 1: hasCode } = way;
    if (next === null) ends.lostRaces++;
    if (next === null || visited.has(next)) continue;
    if (roots.includes(next)) return undefined;
    visited.add(next);
    const followers = native.followers(next);
    followers.forEach((follower) => ways.push([follower[0], hasCode || follower[1]]));
    ends.hasCallback ||= hasCode && followers.length === 0;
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
    const begunIn = this.#execution.step;
    wait.end = (json) => {
      // Only a step between the wait's beginning and its signal can have ended a race.
      const { step } = this.#execution;
      if (json !== undefined && step > begunIn + 1 && findEnds(promise, this.roots)?.hasCallback)
        this.#doubts.push({ name: wait.message, step });
      end(json);
    };
    let lostBefore = 0;
    return () => {
      const ends = findEnds(promise, this.roots);
      if (!ends || ends.hasCallback) return true;
      lostBefore ||= ends.lostRaces;
      // A promise that has been raced again since the signal came is being polled, and has lost only for lack of it.
      return ends.lostRaces === 0 || ends.lostRaces > lostBefore;
    };
  }

  /** Fails if a new wait may be missing its signal. @param {Wait} wait */
  check({ message }) {
    if (this.#doubts.length === 0) return;
    const { step, replaying } = this.#execution;
    this.#doubts = this.#doubts.filter((doubt) => doubt.step !== step && !(replaying && doubt.name === message));
    if (this.#doubts.some((doubt) => doubt.name === message))
      this.#execution.fail(
        `the last signal ${message} went to a callback that nothing awaited. For a race, use Promise.race or ` +
          "timeoutMs, and send it again. For a handler, give its cx.waitFor { always: true }",
      );
  }
}
