// The functions of ICU4X, which src/intl.rs provides, and a cache for what is derived from them.

import { native } from "../../native.js";

/** @typedef {{ compare(a: string, b: string): number, ignorePunctuation: boolean, caseFirst: string }} Collation */

/**
 * @typedef {object} Icu
 * @property {(tag: string) => string | null} canonicalize Null if the tag is invalid.
 * @property {(tag: string, isMaximal: boolean) => string} withLikelySubtags Turns de into de-Latn-DE, or back.
 * @property {(tag: string) => boolean | null} hasTexts Null if not even CLDR has exactly this locale.
 * @property {(tag: string, section: string, key: string) => string} text Empty if missing. See intl/build.rs.
 * @property {(tag: string) => boolean} isRightToLeft
 * @property {(tag: string) => number[]} week The first day, and then those of the weekend. Monday is 1.
 * @property {(tag: string, text: string, isUpper: boolean) => string} changeCase
 * @property {(tag: string, type: string, style: string, items: string[]) => string[]} listLiterals The texts before,
 *   between and after the items.
 * @property {(days: number) => number[]} persianDate The year, month and day, from the days since 1970.
 * @property {(number: string, shift: number, position: number, mode: string, increment: number) => string} round
 *   Rounds `number` × 10^`shift` to a multiple of `increment` × 10^`position`. The result has no sign and no padding.
 * @property {(tag: string, type: string, digits: string, exponent: number) => string} plural
 * @property {(tag: string, type: string) => string[]} pluralCategories
 * @property {(tag: string, start: string, end: string) => string} pluralOfRange Takes two categories.
 * @property {(name: string) => string | null} findZone The name of a time zone with the right capitals.
 * @property {() => string[]} zones
 * @property {(zone: string, ms: number, offsetSeconds: number) => string[]} zoneKeys Keys of its name, the best first.
 * @property {(tag: string, sensitivity: string, ignoresPunctuation: unknown, tailoring: string) => Collation} collation
 *   `tailoring` is a text of the section `collations`.
 */

/** @type {Icu} */
export const icu = Reflect.get(native, "icu");

const REMEMBERED_MAX = 64;
const KEY_LENGTH_MAX = 100;

/**
 * Returns a function that remembers some results of `compute`, which saves fuel. So that no result depends on earlier
 * calls, `compute` may depend only on its key, and its results must never be changed or reach a script.
 * @type {<T>(compute: (key: string) => T) => (key: string) => T}
 */
export function remembering(compute) {
  const results = new Map();
  return (key) => {
    let result = results.get(key);
    if (result !== undefined) return result;
    result = compute(key);
    if (results.size === REMEMBERED_MAX) results.clear();
    if (key.length <= KEY_LENGTH_MAX) results.set(key, result);
    return result;
  };
}
