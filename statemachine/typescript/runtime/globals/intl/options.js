// Reads the options of `Intl`. The standard prescribes the order, and that each is read once.

import { lacks } from "../lacks.js";

/** @typedef {Record<string, unknown>} Options */

export const WIDTHS = ["long", "short", "narrow"];
export const HOUR_CYCLES = ["h11", "h12", "h23", "h24"];
export const CASE_ORDERS = ["upper", "lower", "false"];
const NONE = Object.freeze(Object.create(null));

/** @type {(what: string, advice?: string) => never} */
export function unsupported(what, advice = "Write this text yourself, or format the value in the page") {
  lacks("Intl", what, advice);
}

/** @type {(options: unknown) => Options} */
export function toOptions(options = NONE) {
  if (options === null) throw new TypeError("the options must be an object");
  return Object(options);
}

/** @type {(name: string, value: unknown, expected: string) => never} */
export function invalid(name, value, expected) {
  throw new RangeError(`the option ${name} is "${value}", but must be ${expected}`);
}

/**
 * Returns an option, which must be undefined or one of `values`.
 * @type {(options: Options, name: string, values: readonly string[]) => string | undefined}
 */
export function choice(options, name, values) {
  const value = options[name];
  if (value === undefined) return undefined;
  const text = `${value}`;
  return values.includes(text) ? text : invalid(name, text, `one of ${values.join(", ")}`);
}

/**
 * Returns an option in lower case. It must be undefined or have `syntax`, by default that of a value in a locale's tag.
 * @type {(options: Options, name: string, syntax?: RegExp) => string | undefined}
 */
export function code(options, name, syntax) {
  const value = options[name];
  if (value === undefined) return undefined;
  const text = `${value}`;
  const isValid = (syntax ?? /^[a-z\d]{3,8}(-[a-z\d]{3,8})*$/i).test(text);
  return isValid ? text.toLowerCase() : invalid(name, text, "a valid code");
}

/** @type {(value: unknown) => boolean | undefined} */
export const flag = (value) => (value === undefined ? undefined : Boolean(value));

/** @type {(value: unknown, name: string, min: number, max: number) => number | undefined} */
export function count(value, name, min, max) {
  if (value === undefined) return undefined;
  const number = +(/** @type {number} */ (value));
  return number >= min && number <= max ? Math.floor(number) + 0 : invalid(name, number, `from ${min} to ${max}`);
}

/** Returns a copy without the undefined properties, for `resolvedOptions()`. @type {(options: object) => Options} */
export const defined = (options) =>
  Object.fromEntries(Object.entries(options).filter((entry) => entry[1] !== undefined));
