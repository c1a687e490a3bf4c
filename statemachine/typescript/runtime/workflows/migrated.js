// Finds the recorded call of a statement whose text has changed.
//
// A migration forces such changes, because a statement with an old name no longer builds. If it isn't clear which call
// is meant, nothing is found, and the replay fails: the rows of another statement would be a wrong result.

import { select } from "./tables.js";

/** @import { Call } from "./execution.js" */

/**
 * How a statement was recorded in one stretch.
 * @typedef {object} Former
 * @property {string} label
 * @property {number} text The text's part of the hashes.
 * @property {number[]} spares The hashes of its calls, last first, if all have changed equally many rows and so can stand
 *   for each other.
 */

/** Returns the part of a statement's hash that stands for its text. The lower 32 bits stand for the parameters. */
export const textOf = (/** @type {number} */ hash) => hash - (hash >>> 0);

/**
 * Whether two labels differ only in their tables, of which the `old` one is no longer a table.
 * @type {(old: string, label: string) => boolean}
 */
function mayBeRenamed(old, label) {
  const [before, now] = [old, label].map((text) => /^(\w+) (?:main\.)?([^:]+)(.*)/.exec(text));
  if (!before || before[1] !== now?.[1] || before[3] !== now[3]) return false;
  const isNoView = "not exists (select 1 from pragma_table_list(?1) where type = 'view')";
  return select(`select 1 from pragma_table_info(?1) where ${isNoView}`, before[2]).length === 0;
}

/**
 * Looks for a statement among the `unmatched` calls of a stretch.
 * @type {(unmatched: Call[], label: string, hash: number) => Former | undefined}
 */
export function findFormer(unmatched, label, hash) {
  const byLabel = Map.groupBy(unmatched, (call) => call[0]);
  const like = byLabel.get(label) ?? [...byLabel].flatMap(([old, calls]) => (mayBeRenamed(old, label) ? calls : []));
  /** @type {(calls: Call[], test: (hash: number) => boolean) => Call[]} */
  const prefer = (calls, test) => (calls.some((call) => test(call[1])) ? calls.filter((call) => test(call[1])) : calls);
  // Only the labels of `run()` name no method.
  const isWrite = !label.includes(":");
  const candidates = prefer(like, (old) => textOf(old) === textOf(hash));
  const best = isWrite ? prefer(candidates, (old) => old >>> 0 === hash >>> 0) : candidates;
  if (best.length === 0) return undefined;

  const [first] = best;
  const isSame = (/** @type {Call} */ call) => call[0] === first[0] && textOf(call[1]) === textOf(first[1]);
  const hasSameCount = (/** @type {Call} */ call) => isWrite && call[2] !== null && call[2] === first[2];
  if (!best.every(isSame) && !candidates.every(hasSameCount)) return undefined;
  const calls = candidates.filter(isSame);
  const spares = calls.every(hasSameCount) ? calls.map((call) => call[1]).reverse() : [];
  return { label: first[0], text: textOf(first[1]), spares };
}
