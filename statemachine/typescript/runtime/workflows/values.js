// Converts the results and errors of calls to JSON for the journal, and back to exactly what they were.

import { Refusal, SqlError } from "../errors.js";

/** The first element of an array in the journal says what the array stands for. */
const [LIST, BIGINT, BYTES, UNDEFINED, NUMBER, PLAIN] = [0, 1, 2, 3, 4, 5];

const IS_PLAIN = Symbol("isPlain");

/** Spares `pack` the check and the copy of a list that JSON keeps, and that nobody changes. @param {unknown[]} list */
export const asPlain = (list) => Object.assign(list, { [IS_PLAIN]: true });

/** Whether JSON keeps a value as it is. @type {(value: unknown) => boolean} */
function isPlain(value) {
  if (typeof value === "number") return Number.isFinite(value) && !Object.is(value, -0);
  if (typeof value !== "object") return typeof value === "string" || typeof value === "boolean";
  return value === null || (!(value instanceof Uint8Array) && Object.values(value).every(isPlain));
}

/** @type {(object: object, convert: (value: unknown) => unknown) => object} */
const mapValues = (object, convert) =>
  Object.fromEntries(Object.entries(object).map(([key, value]) => [key, convert(value)]));

/** @type {(value: unknown) => unknown} */
export function pack(value) {
  if (value === undefined) return [UNDEFINED];
  if (typeof value === "bigint") return [BIGINT, `${value}`];
  if (Object.is(value, -0)) return [NUMBER, "-0"];
  if (typeof value === "number") return Number.isFinite(value) ? value : [NUMBER, `${value}`];
  if (typeof value !== "object" || value === null) return value;
  if (value instanceof Uint8Array) return [BYTES, value.toBase64()];
  if (IS_PLAIN in value) return [PLAIN, value];
  // Plain values cost a replay nothing. They are copied, as the function may change them.
  if (isPlain(value)) return [PLAIN, JSON.parse(JSON.stringify(value))];
  return Array.isArray(value) ? [LIST, value.map(pack)] : mapValues(value, pack);
}

/** @type {(packed: unknown) => unknown} */
export function unpack(packed) {
  if (typeof packed !== "object" || packed === null) return packed;
  if (!Array.isArray(packed)) return mapValues(packed, unpack);
  const { 0: kind, 1: content } = packed;
  if (kind === PLAIN) return content;
  if (kind === LIST) return content.map(unpack);
  if (kind === BYTES) return Uint8Array.fromBase64(content);
  return kind === BIGINT ? BigInt(content) : kind === NUMBER ? Number(content) : undefined;
}

/**
 * Only a `SqlError` has a `code`, and a stored journal may lack it.
 * @typedef {[name: string, message: string, detail: unknown, stack: string, code?: string]} PackedError
 */

/** @type {(error: unknown) => PackedError} */
export function packError(error) {
  const { name = "Error", message = `${error}`, isConstraint, error: refusal, stack } = Object(error);
  const detail = pack(isConstraint ?? refusal);
  return error instanceof SqlError ? [name, message, detail, stack, error.code] : [name, message, detail, stack];
}

/** @type {(packed: PackedError) => Error} */
export const unpackError = (packed) =>
  Object.defineProperty(createError(packed), "stack", { value: packed[3], writable: true, configurable: true });

/** @type {(packed: PackedError) => Error} */
function createError([name, message, detail, , code]) {
  if (name === "Refusal") return new Refusal(unpack(detail));
  if (name === "SqlError") return new SqlError(message, detail === true, code);
  return new ([TypeError, RangeError, SyntaxError].find((type) => type.name === name) ?? Error)(message);
}
