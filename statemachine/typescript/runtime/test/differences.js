// Compares two values in all their parts.

import { inspect } from "../globals/inspect.js";

/**
 * Lists the places at which two values differ, such as `[0].price`.
 * @param {unknown} actual
 * @param {unknown} expected
 * @param {boolean} isPartial Whether objects in `actual` may have more properties.
 * @param {string} path
 * @param {unknown[]} parents The objects that contain `actual`, to end at cycles.
 * @returns {{ path: string, text: string }[]}
 */
export function differences(actual, expected, isPartial, path = "", parents = []) {
  if (Object.is(actual, expected) || parents.includes(actual)) return [];
  const differ = () => [{ path, text: `got ${inspect(actual)}, expected ${inspect(expected)}` }];
  if (!isObject(actual) || !isObject(expected)) return differ();
  const isSameKind = Object.prototype.toString.call(actual) === Object.prototype.toString.call(expected);
  if (!isSameKind && !(isPartial && actual instanceof Error)) return differ();
  /** @type {(one: unknown, other: unknown, step: string) => { path: string, text: string }[]} */
  const inner = (one, other, step) => differences(one, other, isPartial, path + step, [...parents, actual]);

  if (expected instanceof Date) return Object.is(actual.valueOf(), expected.valueOf()) ? [] : differ();
  if ([RegExp, URL, URLSearchParams, Error, Number, String, Boolean].some((type) => expected instanceof type)) {
    return String(actual) === String(expected) ? [] : differ();
  }
  if (expected instanceof Map || expected instanceof Set) {
    const unmatched = items(actual);
    const isFound = (/** @type {unknown} */ item) => {
      const at = unmatched.findIndex((other) => inner(other, item, "").length === 0);
      return at >= 0 && unmatched.splice(at, 1);
    };
    return items(expected).every(isFound) && unmatched.length === 0 ? [] : differ();
  }
  if (Array.isArray(expected) || ArrayBuffer.isView(expected) || expected instanceof ArrayBuffer) {
    const [ones, others] = [items(actual), items(expected)];
    const found = others.slice(0, ones.length).flatMap((other, at) => inner(ones[at], other, `[${at}]`));
    return [...inner(ones.length, others.length, ".length"), ...found];
  }
  const keys = new Set([...Object.keys(expected), ...(isPartial ? [] : Object.keys(actual))]);
  return [...keys].flatMap((key) => inner(Reflect.get(actual, key), Reflect.get(expected, key), `.${key}`));
}

/** @type {(value: unknown) => value is object} */
function isObject(value) {
  return typeof value === "object" && value !== null;
}

/** @type {(collection: object) => unknown[]} */
function items(collection) {
  if (collection instanceof ArrayBuffer) return [...new Uint8Array(collection)];
  if (collection instanceof DataView) {
    return [...new Uint8Array(collection.buffer, collection.byteOffset, collection.byteLength)];
  }
  return [.../** @type {Iterable<unknown>} */ (collection)];
}
