// `TextEncoder` and `TextDecoder` of the Encoding Standard, for UTF-8, UTF-16 and Windows-1252.

import { native } from "../native.js";
import { setTag, toBytes } from "./webidl.js";

export class TextEncoder {
  get encoding() {
    return "utf-8";
  }

  encode(text = "") {
    return native.encodeUtf8(`${text}`);
  }

  /** @type {(text: string, target: Uint8Array) => { read: number, written: number }} */
  encodeInto(text, target) {
    const bytes = this.encode(text);
    let written = Math.min(bytes.length, target.length);
    while (isContinuation(bytes[written] ?? 0)) written--;
    const part = bytes.subarray(0, written);
    target.set(part);
    return { read: native.decodeUtf8(part, false)?.length ?? 0, written };
  }
}

/**
 * @typedef {object} Encoding
 * @property {RegExp} labels
 * @property {(bytes: Uint8Array, isFatal: boolean) => string | null} decode Null if `isFatal` and invalid.
 * @property {(bytes: Uint8Array) => number} unfinished How many bytes at the end begin a character of the next chunk.
 */

/** @type {Record<string, Encoding>} */
const ENCODINGS = {
  "utf-8": {
    labels: /^(unicode-1-1-utf-8|utf-?8)$/,
    decode: (bytes, isFatal) => native.decodeUtf8(bytes, isFatal),
    unfinished: unfinishedUtf8,
  },
  "utf-16le": utf16(/^(utf-16(le)?|ucs-2|unicode)$/, true),
  "utf-16be": utf16(/^utf-16be$/, false),
  "windows-1252": {
    labels: /^((windows-|cp)1252|iso[-_]?8859-?1|l(atin)?1|(us-)?ascii)$/,
    decode: (bytes) => Array.from(bytes, (byte) => FROM_128[byte - 128] ?? String.fromCharCode(byte)).join(""),
    unfinished: () => 0,
  },
};

/** The characters of Windows-1252 that differ from their bytes begin at 128. */
const FROM_128 = "€\x81‚ƒ„…†‡ˆ‰Š‹Œ\x8dŽ\x8f\x90‘’“”•–—˜™š›œ\x9džŸ";

const NO_BYTES = new Uint8Array();

export class TextDecoder {
  #encoding;
  #isFatal;
  #keepsBom;
  /** The end of the last chunk of a stream, if it was in the middle of a character. */
  #pending = NO_BYTES;
  /** Whether the stream has had a character, after which a byte order mark is ordinary text. */
  #hasBegun = false;

  /** @param {{ fatal?: boolean, ignoreBOM?: boolean }} [options] */
  constructor(label = "utf-8", options) {
    const wanted = `${label}`.trim().toLowerCase();
    const encoding = Object.keys(ENCODINGS).find((name) => ENCODINGS[name].labels.test(wanted));
    if (!encoding) throw new RangeError(`TextDecoder can't read "${label}", only ${Object.keys(ENCODINGS).join(", ")}`);
    this.#encoding = encoding;
    this.#isFatal = Boolean(options?.fatal);
    this.#keepsBom = Boolean(options?.ignoreBOM);
  }

  get encoding() {
    return this.#encoding;
  }

  get fatal() {
    return this.#isFatal;
  }

  get ignoreBOM() {
    return this.#keepsBom;
  }

  /**
   * @param {ArrayBufferLike | ArrayBufferView} input
   * @param {{ stream?: boolean }} [options]
   */
  decode(input = NO_BYTES, options) {
    const { decode, unfinished } = ENCODINGS[this.#encoding];
    const bytes = concatenate(this.#pending, toBytes(input));
    const end = bytes.length - (options?.stream ? unfinished(bytes) : 0);
    const text = decode(bytes.subarray(0, end), this.#isFatal);
    const isFirst = !this.#hasBegun;
    this.#pending = end < bytes.length ? bytes.slice(end) : NO_BYTES;
    this.#hasBegun = Boolean(options?.stream) && (this.#hasBegun || end > 0);
    if (text === null) throw new TypeError(`the bytes aren't valid ${this.#encoding}`);
    return isFirst && !this.#keepsBom && text[0] === "\ufeff" ? text.slice(1) : text;
  }
}

setTag(TextEncoder);
setTag(TextDecoder);

/** @type {(first: Uint8Array, second: Uint8Array) => Uint8Array} */
function concatenate(first, second) {
  if (first.length === 0) return second;
  const both = new Uint8Array(first.length + second.length);
  both.set(first);
  both.set(second, first.length);
  return both;
}

/** @param {number} byte */
function isContinuation(byte) {
  return (byte & 0xc0) === 0x80;
}

/** @param {Uint8Array} bytes */
function unfinishedUtf8(bytes) {
  for (let count = 1; count <= Math.min(3, bytes.length); count++) {
    const byte = bytes[bytes.length - count];
    if (isContinuation(byte)) continue;
    const length = byte >= 0xf0 ? 4 : byte >= 0xe0 ? 3 : byte >= 0xc0 ? 2 : 1;
    return count < length ? count : 0;
  }
  return 0;
}

/** @type {(labels: RegExp, isLittleEndian: boolean) => Encoding} */
function utf16(labels, isLittleEndian) {
  /** @type {(bytes: Uint8Array, index: number) => number} */
  const unit = (bytes, index) =>
    isLittleEndian ? bytes[index] | (bytes[index + 1] << 8) : (bytes[index] << 8) | bytes[index + 1];
  /** @param {Uint8Array} bytes */
  const unfinished = (bytes) => {
    const odd = bytes.length % 2;
    const endsInLeadSurrogate = bytes.length >= 2 && (unit(bytes, bytes.length - odd - 2) & 0xfc00) === 0xd800;
    return odd + (endsInLeadSurrogate ? 2 : 0);
  };
  /** @type {Encoding["decode"]} */
  const decode = (bytes, isFatal) => {
    const end = bytes.length - unfinished(bytes);
    let text = "";
    for (let index = 0; index < end; index += 2) text += String.fromCharCode(unit(bytes, index));
    // An unfinished character counts as one error, like a lone surrogate.
    if (end < bytes.length) text += "\ud800";
    return isFatal && !text.isWellFormed() ? null : text.toWellFormed();
  };
  return { labels, decode, unfinished };
}
