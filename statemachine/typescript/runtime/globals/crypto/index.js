// `crypto` of the Web Cryptography API. Its random values come from the log's seed.

import { toBytes } from "../webidl.js";
import { native } from "./native.js";
import { subtle } from "./subtle.js";

/** The most bytes that one call of `getRandomValues` returns. */
const RANDOM_BYTES_MAX = 65_536;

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
