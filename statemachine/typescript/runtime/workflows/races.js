// Keeps a signal from a wait that has lost a race, where nobody would see it.
//
// The value of a wait passes from promise to promise. After `await Promise.race([isApproved(), cx.sleep(DAY)])` has
// timed out, it would pass from `cx.waitFor` to `isApproved`, and from there to the race, which is decided. If every way
// ends like that, the wait has lost. The signal then stays in its table, for this wait's next `await` or another wait.
//
// A way may also end at a promise or a callback that nobody awaits. That may be a handler, or a part of a race that is
// written by hand, and nothing tells which. It gets the signal. The difference matters only if the run then waits for
// that signal anew, so this is a fault, unless the value was awaited meanwhile, or the author has said `always`.

import { native } from "./native.js";

/** @import { Execution, Wait } from "./execution.js" */

/**
 * Follows the value of `promise`. Returns undefined if it reaches one of the `roots`. Unless the wait has lost,
 * `holders` has all promises that get the value.
 * @type {(promise: Promise<unknown>, roots: unknown[]) => {lostRaces: number, holders: unknown[]} | undefined}
 */
function findEnds(promise, roots) {
  /** @type {import("./native.js").Follower[]} */
  const ways = [[promise, false]];
  const visited = new Set();
  let [lostRaces, hasCallback] = [0, false];
  for (let way = ways.pop(); way; way = ways.pop()) {
    const { 0: next, 1: hasCode } = way;
    if (next === null) lostRaces++;
    if (next === null || visited.has(next)) continue;
    if (roots.includes(next)) return undefined;
    visited.add(next);
    const followers = native.followers(next);
    followers.forEach((follower) => ways.push([follower[0], hasCode || follower[1]]));
    hasCallback ||= hasCode && followers.length === 0;
  }
  return { lostRaces, holders: hasCallback || lostRaces === 0 ? [...visited] : [] };
}

/** The waits for signals of one execution. */
export class Races {
  /** The promises of the function and of the clean-ups, which the run itself awaits. @type {Promise<unknown>[]} */
  roots = [];
  #execution;
  /**
   * The taken signals that nothing has awaited, and whose steps began no wait.
   * @type {{name?: string, step: number}[]}
   */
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
      if (json !== undefined) this.#addDoubt(wait, findEnds(promise, this.roots)?.holders ?? []);
      end(json);
    };
    let lostBefore = 0;
    return () => {
      const ends = findEnds(promise, this.roots);
      if (!ends || ends.holders.length > 0) return true;
      lostBefore ||= ends.lostRaces;
      // A promise that has been raced again since the signal came is being polled, and has lost only for lack of it.
      return ends.lostRaces > lostBefore;
    };
  }

  /** @type {(wait: Wait, holders: unknown[]) => void} */
  #addDoubt({ message: name }, holders) {
    if (holders.length === 0) return;
    const doubt = { name, step: this.#execution.step };
    this.#doubts.push(doubt);
    // Awaiting the value later ends the doubt. Both `await` and `then` read the promise's constructor.
    const get = () => {
      this.#doubts = this.#doubts.filter((other) => other !== doubt);
      return Promise;
    };
    for (const promise of holders) {
      const earlier = Object.getOwnPropertyDescriptor(promise, "constructor")?.get;
      Object.defineProperty(promise, "constructor", { get: () => (earlier?.(), get()), configurable: true });
    }
  }

  /** Keeps the signals that the function has got from failing its clean-ups. */
  forgetDoubts() {
    this.#doubts = [];
  }

  /**
   * Fails if a new wait may be missing its signal. Without a `wait`, checks for the next round.
   * @param {Wait} [wait]
   */
  check(wait) {
    if (this.#doubts.length === 0) return;
    const { step, replaying } = this.#execution;
    const earlier = this.#doubts.filter((doubt) => doubt.step !== step);
    const missed = earlier.find(({ name }) => !wait || name === wait.message);
    this.#doubts = earlier.filter(({ name }) => name !== missed?.name);
    if (missed && !replaying)
      this.#execution.fail(
        `the signal ${missed.name} went to a wait or a callback that nothing awaited. If the code uses it, give that ` +
          "cx.waitFor { always: true }. Else await it, by Promise.race or with timeoutMs, and send it again",
      );
  }
}
