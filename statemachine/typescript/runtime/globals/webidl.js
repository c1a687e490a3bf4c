// What all web APIs do with their arguments and classes, and the functions that the engine has for them.

import { native } from "../native.js";

/**
 * @typedef {object} Web
 * @property {(query: string) => [string, string][]} parseQuery Skips a leading question mark.
 * @property {(pairs: [string, string][]) => string} encodeQuery
 * @property {(bytes: Uint8Array, isFatal: boolean, isLittleEndian: boolean) => string} decodeUtf16
 * @property {(bytes: Uint8Array) => string} decodeWindows1252
 * @property {(value: object) => string} builtInClass Such as "Map" or "Proxy", whatever the object's prototype says.
 */

export const web = /** @type {typeof native & Web} */ (native);

/**
 * Converts an argument to a string without lone surrogates.
 * @param {unknown} value
 */
export function toText(value) {
  // A copy of a literal would get no secret.
  return typeof value === "string" && value.isWellFormed() ? value : `${value}`.toWellFormed();
}

/**
 * Returns the bytes of a buffer or a view, without copying them.
 * @param {unknown} value
 */
export function toBytes(value) {
  const buffer = ArrayBuffer.isView(value) ? value.buffer : value;
  if (buffer instanceof ArrayBuffer && buffer.detached) return new Uint8Array();
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  if (value instanceof ArrayBuffer || value instanceof SharedArrayBuffer) return new Uint8Array(value);
  throw new TypeError("expected a Uint8Array or an ArrayBuffer. new TextEncoder().encode(text) makes one of a text");
}

/**
 * Makes `Object.prototype.toString` name a class, which is how many packages recognise its instances.
 * @param {{ name: string, prototype: object }} type
 */
export function setTag(type) {
  Object.defineProperty(type.prototype, Symbol.toStringTag, { value: type.name, configurable: true });
}
