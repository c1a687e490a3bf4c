// The functions of the engine that `crypto` uses: src/crypto.rs.

/**
 * "raw" is a public point or the secret of HMAC, and "private" is the secret number of a key on a curve.
 * @typedef {"spki" | "pkcs8" | "raw" | "private" | "modulus" | "exponent"} Format
 */

/**
 * @typedef {object} Native
 * @property {(hash: string, bytes: Uint8Array) => Uint8Array} digest
 * @property {(kind: string, format: Format, bytes: Uint8Array, exponent?: Uint8Array) => object | null} readKey
 *   Returns a handle, or null for an invalid key. `kind` is "HMAC", "RSA" or a curve.
 * @property {(handle: object, format: Format) => Uint8Array} writeKey
 * @property {(hash: string, bytes: Uint8Array, handle: object) => Uint8Array} sign
 * @property {(hash: string, bytes: Uint8Array, handle: object, signature: Uint8Array, saltBytes?: number) =>
 *   boolean} verify
 */

/** @type {Native & import("../../native.js").Native} */
export const native = Reflect.get(globalThis, "$native");
