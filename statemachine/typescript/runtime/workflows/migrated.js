// Finds the recorded call of a statement whose text has changed, and checks that its rows still fit.
//
// A migration forces such changes, because a statement with an old name no longer builds. If it isn't clear which call
// is meant, nothing is found, and the replay fails: the rows of another statement would be a wrong result.

import { asType, t } from "../types.js";
import { select } from "./tables.js";

/** @import { Call } from "./execution.js" */
/** @import { Type } from "../types.js" */

/**
 * How a statement was recorded in one stretch.
 * @typedef {object} Former
 * @property {string} label
 * @property {number} text The text's part of the hashes.
 * @property {boolean} isUniform Whether all its calls have changed equally many rows, and so can stand for each other.
 * @property {Set<number>} hashes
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
  const hashes = new Set(calls.map((call) => call[1]));
  return { label: first[0], text: textOf(first[1]), isUniform: calls.every(hasSameCount), hashes };
}

/**
 * Returns why a read with this type wouldn't have given a value that `stringify` accepts. An optional field may be new,
 * but not in the place of another one.
 * @type {(value: unknown, type: Type, path: string) => string | undefined}
 */
function findGap(value, type, path) {
  const { kind, inner, fields } = type.description;
  if (value === undefined && kind === "optional") return undefined;
  if (value === undefined || value === null) return type.parse("null") === value ? undefined : `${path} is ${value}`;
  if (inner && (kind === "optional" || kind === "nullable")) return findGap(value, inner, path);
  if (inner)
    return Object.values(value)
      .values()
      .map((item) => findGap(item, inner, `${path}[]`))
      .find(Boolean);
  if (kind === "bigint" && typeof value !== "bigint") return `${path} is no bigint`;
  for (const name in fields) {
    const field = Object(value)[name];
    const former = field === undefined && Object.keys(value).find((key) => !(key in fields));
    const gap = former ? `${path} has ${former}, and no ${name}` : findGap(field, fields[name], `${path}.${name}`);
    if (gap) return gap;
  }
  return undefined;
}

/**
 * Returns why recorded rows don't have a type. Unless their statement `hasChanged`, the first row shows their fields.
 * @type {(rows: unknown[], declared: Type | Record<string, Type>, hasChanged: boolean) => string | undefined}
 */
export function findMisfit(rows, declared, hasChanged) {
  const type = typeof declared.stringify === "function" ? asType(declared) : t.object(Object(declared));
  try {
    for (let at = 0; at < rows.length; at++) {
      type.stringify(rows[at]);
      const gap = (at === 0 || hasChanged) && findGap(rows[at], type, "row");
      if (gap) return gap;
    }
  } catch (error) {
    // SQLite has infinite numbers, which JSON lacks.
    if (!`${error}`.includes("Infinity")) return Object(error).message;
  }
  return undefined;
}
