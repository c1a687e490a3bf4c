// Keeps a signal from a wait that has lost a race, where nobody would see it.
//
// The value of a wait passes from promise to promise. After `await Promise.race([isApproved(), cx.sleep(DAY)])` has
// timed out, it would pass from `cx.waitFor` to `isApproved`, and from there to the race, which is decided. If every way
// ends like that, the wait has lost. The signal then stays in its table, for this wait's next `await` or another wait.

import { native } from "./native.js";

/** @import { Follower } from "./native.js" */

/**
 * Returns how many races `promise` has lost, or 0 if its value still reaches one of the `roots` or a callback.
 * @type {(promise: Promise<unknown>, roots: unknown[]) => number}
 */
function countLostRaces(promise, roots) {
  /** Each way has the promises that the callbacks on it hold. @type {Follower[]} */
  const ways = [[promise, null]];
  const visited = new Set();
  let lost = 0;
  for (let way = ways.pop(); way; way = ways.pop()) {
    const { 0: next, 1: held } = way;
    if (next === null) lost++;
    if (next === null || visited.has(next)) continue;
    if (roots.includes(next)) return 0;
    visited.add(next);
    const followers = native.followers(next);
    for (const { 0: promise, 1: more } of followers)
      ways.push([promise, held && more ? [...held, ...more] : (held ?? more)]);
    if (followers.length > 0 || !held) continue;
    // Nobody awaits this callback. It works on its own, unless it settles a promise by hand, as timeouts in packages do.
    if (held.length === 0) return 0;
    for (const promise of held) ways.push([promise, null]);
  }
  return lost;
}

/**
 * Returns a function that tells whether the wait of `promise` takes a pending signal now.
 * @type {(promise: Promise<unknown>, roots: unknown[]) => () => boolean}
 */
export function watchRaces(promise, roots) {
  let lostBefore = 0;
  return () => {
    const lost = countLostRaces(promise, roots);
    lostBefore ||= lost;
    // A promise that has been raced again since the signal came is being polled, and has lost only for lack of it.
    return lost === 0 || lost > lostBefore;
  };
}
