// Keeps a signal from a wait that has lost a race, where nobody would see it.
//
// The value of a wait passes from promise to promise. After `await Promise.race([isApproved(), cx.sleep(DAY)])` has
// timed out, it would pass from `cx.waitFor` to `isApproved`, and from there to the race, which is decided. If every way
// ends like that, the wait has lost. The signal then stays in its table, for this wait's next `await` or another wait.
//
// A way may also end at a callback that nobody awaits. Only running it shows whether it handles the signal, or belongs to
// a race that is written by hand. So it gets the signal *on trial* (activation.js).

import { native } from "./native.js";

/** @import { Execution } from "./execution.js" */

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

/**
 * Returns a function that tells whether the wait of `promise` takes the pending signal `name` now.
 * @type {(execution: Execution, promise: Promise<unknown>, name: string, roots: unknown[]) => () => boolean | "on trial"}
 */
export function watchRaces(execution, promise, name, roots) {
  let lostBefore = 0;
  return () => {
    const ends = findEnds(promise, roots);
    if (!ends) return true;
    if (ends.hasCallback) return !execution.failedTrials.includes(name) && "on trial";
    lostBefore ||= ends.lostRaces;
    // A promise that has been raced again since the signal came is being polled, and has lost only for lack of it.
    return ends.lostRaces === 0 || ends.lostRaces > lostBefore;
  };
}
