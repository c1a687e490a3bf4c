// `crypto` of the Web Cryptography API: random values from the log's seed, and hashes.

import { native } from "../native.js";
import { refuse } from "./missing.js";
import { toBytes } from "./webidl.js";

/** The most bytes that one call of `getRandomValues` returns. */
const RANDOM_BYTES_MAX = 65_536;

const HASHES = ["SHA-256", "SHA-384", "SHA-512"];

const PACKAGES = "Use a package in plain JavaScript, such as @noble/hashes, @noble/ciphers or @noble/curves";

const subtle = {
  /** @type {(algorithm: string | { name: string }, data: unknown) => Promise<ArrayBufferLike>} */
  async digest(algorithm, data) {
    const name = (typeof algorithm === "string" ? algorithm : algorithm.name).toUpperCase();
    if (!HASHES.includes(name)) {
      throw new DOMException(`digest() lacks ${name}, and has ${HASHES.join(", ")}. ${PACKAGES}`, "NotSupportedError");
    }
    return native.digest(name, toBytes(data)).buffer;
  },
};

const KEYED = "decrypt deriveBits deriveKey encrypt exportKey generateKey importKey sign unwrapKey verify wrapKey";
for (const name of KEYED.split(" ")) refuse(subtle, name, `crypto.subtle has only digest(). ${PACKAGES}`);

export const crypto = {
  subtle,

  /** @param {ArrayBufferView} array */
  getRandomValues(array) {
    if (!ArrayBuffer.isView(array) || !/(Int|Uint)\d+/.test(Object.prototype.toString.call(array))) {
      throw new DOMException("getRandomValues takes an array of integers, such as Uint8Array", "TypeMismatchError");
    }
    if (array.byteLength > RANDOM_BYTES_MAX) {
      throw new DOMException(`getRandomValues fills at most ${RANDOM_BYTES_MAX} bytes`, "QuotaExceededError");
    }
    toBytes(array).set(native.randomBytes(array.byteLength));
    return array;
  },

  randomUUID() {
    const bytes = native.randomBytes(16);
    // Version 4 and the variant of RFC 9562.
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    const hex = bytes.toHex();
    return `${hex.slice(0, 8)}-${hex.slice(8, 12)}-${hex.slice(12, 16)}-${hex.slice(16, 20)}-${hex.slice(20)}`;
  },
};
