// Assertions, with the names that Jest and Vitest have for them.

import { inspect } from "../globals/inspect.js";
import { differences } from "./differences.js";
import { watch } from "./runner.js";

/** How many differences a failure lists. */
const DIFFERENCES_MAX = 10;

/** @typedef {[passes: boolean, expected: string, details?: string[]]} Verdict */

/** @type {Record<string, (actual: unknown, expected: never) => Verdict>} */
const matchers = {
  toBe(actual, expected) {
    const isSame = Object.is(actual, expected);
    const isCopy = !isSame && differences(actual, expected, false).length === 0;
    return [isSame, `be ${inspect(expected)}`, isCopy ? ["toEqual compares their contents"] : []];
  },
  toEqual: (actual, expected) => compare(actual, expected, false),
  toMatchObject: (actual, expected) => compare(actual, expected, true),
  toContain(actual, expected) {
    const equals = (/** @type {unknown} */ item) => differences(item, expected, false).length === 0;
    const items = /** @type {Iterable<unknown>} */ (actual);
    const has = typeof actual === "string" ? actual.includes(expected) : [...items].some(equals);
    return [has, `contain ${inspect(expected)}`];
  },
  toHaveLength: (actual, expected) => [Object(actual).length === expected, `have the length ${expected}`],
  toMatch: (actual, pattern) => [typeof actual === "string" && matches(actual, pattern), `match ${inspect(pattern)}`],
  toBeGreaterThan: (actual, limit) => [number(actual) > limit, `be greater than ${inspect(limit)}`],
  toBeLessThan: (actual, limit) => [number(actual) < limit, `be less than ${inspect(limit)}`],
  toBeNull: (actual) => [actual === null, "be null"],
  toBeUndefined: (actual) => [actual === undefined, "be undefined"],
  toBeTruthy: (actual) => [Boolean(actual), "be truthy"],
  toThrow(actual, expected) {
    if (typeof actual !== "function") throw new TypeError("toThrow needs a function, or rejects before it");
    try {
      actual();
    } catch (error) {
      const [isExpected, what] = matchError(error, expected);
      return [isExpected, `throw ${what}`, [`it has thrown ${inspect(error)}`]];
    }
    return [false, "throw"];
  },
};

/** @type {typeof matchers} */
const rejectionMatchers = {
  ...matchers,
  toThrow(error, expected) {
    const [isExpected, what] = matchError(error, expected);
    return [isExpected, `be ${what}`];
  },
};

/** @param {unknown} actual */
export function expect(actual) {
  /** @param {boolean} wantsError */
  const settled = (wantsError) =>
    expectation(wantsError ? rejectionMatchers : matchers, (check) =>
      watch(async () => {
        const [outcome] = await Promise.allSettled([actual]);
        if (outcome.status === "fulfilled") {
          if (wantsError) throw new Error(`expected an error, but got ${inspect(outcome.value)}`);
          return check(outcome.value);
        }
        if (!wantsError) throw outcome.reason;
        check(outcome.reason);
      }),
    );
  const now = expectation(matchers, (check) => {
    if (actual instanceof Promise) throw new TypeError("this is a promise: await it, or use resolves or rejects");
    check(actual);
  });
  const later = { resolves: { get: () => settled(false) }, rejects: { get: () => settled(true) } };
  return Object.defineProperties(now, later);
}

/**
 * @param {typeof matchers} all
 * @param {(check: (actual: unknown) => void) => unknown} withValue Calls `check` when the value is known.
 */
function expectation(all, withValue) {
  /** @param {boolean} mustPass */
  const methods = (mustPass) => {
    const entries = Object.entries(all).map(([name, matcher]) => {
      /** @type {(actual: unknown, expected: never) => void} */
      const check = (actual, expected) => {
        const [passes, what, details = []] = matcher(actual, expected);
        if (passes === mustPass) return;
        const lines = [`expected ${inspect(actual)}`, `${mustPass ? "to" : "not to"} ${what}`];
        throw new Error([lines.join(lines.join().length > 100 ? "\n" : " "), ...details].join("\n"));
      };
      return [name, (/** @type {never} */ expected) => withValue((actual) => check(actual, expected))];
    });
    return Object.fromEntries(entries);
  };
  return { ...methods(true), not: methods(false) };
}

/** @type {(actual: unknown, expected: unknown, isPartial: boolean) => Verdict} */
function compare(actual, expected, isPartial) {
  const found = differences(actual, expected, isPartial);
  const lines = found.filter(({ path }) => path).map(({ path, text }) => `  ${path}: ${text}`);
  const more = lines.splice(DIFFERENCES_MAX).length;
  if (more > 0) lines.push(`  and ${more} more`);
  return [found.length === 0, `${isPartial ? "match" : "equal"} ${inspect(expected)}`, lines];
}

/** @type {(error: unknown, expected?: string | RegExp | ErrorConstructor) => [boolean, string]} */
function matchError(error, expected) {
  if (expected === undefined) return [true, "an error"];
  if (typeof expected === "function") return [error instanceof expected, `a ${expected.name}`];
  const message = error instanceof Error ? error.message : String(error);
  return [matches(message, expected), `an error with ${inspect(expected)}`];
}

/** @type {(text: string, pattern: string | RegExp) => boolean} */
function matches(text, pattern) {
  if (typeof pattern === "string") return text.includes(pattern);
  if (pattern instanceof RegExp) return text.search(pattern) >= 0;
  throw new TypeError(`${inspect(pattern)} is neither a string nor a regular expression`);
}

/** @param {unknown} value */
function number(value) {
  if (typeof value === "number" || typeof value === "bigint") return value;
  throw new TypeError(`${inspect(value)} is no number`);
}
