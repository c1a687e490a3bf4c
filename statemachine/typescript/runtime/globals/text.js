// `TextEncoder` and `TextDecoder` of the Encoding Standard, for UTF-8, UTF-16 and Windows-1252.

import { native } from "../native.js";
import { setTag, toBytes, web } from "./webidl.js";

export class TextEncoder {
  get encoding() {
    return "utf-8";
  }

  encode(text = "") {
    return native.encodeUtf8(`${text}`);
  }

  /** @type {(text: string, target: Uint8Array) => { read: number, written: number }} */
  encodeInto(text, target) {
    if (!(target instanceof Uint8Array)) throw new TypeError("encodeInto() needs a Uint8Array as its target");
    if (target.length === 0) return { read: 0, written: 0 };
    // Each code unit needs a byte, so the rest of a long text can't fit.
    const bytes = native.encodeUtf8(`${text}`.slice(0, target.length));
    let written = Math.min(bytes.length, target.length);
    while (isContinuation(bytes[written] ?? 0)) written--;
    const part = bytes.subarray(0, written);
    target.set(part);
    return { read: native.decodeUtf8(part, false).length, written };
  }
}

/**
 * @typedef {object} Encoding
 * @property {string} labels
 * @property {(bytes: Uint8Array, isFatal: boolean) => string} decode Throws if `isFatal` and invalid.
 * @property {(bytes: Uint8Array) => number} unfinished How many bytes at the end begin a character of the next chunk.
 */

/** @type {Record<string, Encoding>} */
const ENCODINGS = {
  "utf-8": {
    labels: "utf-8 utf8 unicode-1-1-utf-8 unicode11utf8 unicode20utf8 x-unicode20utf8",
    decode: native.decodeUtf8,
    unfinished: unfinishedUtf8,
  },
  "utf-16le": utf16("utf-16le utf-16 ucs-2 unicode unicodefeff csunicode iso-10646-ucs-2", true),
  "utf-16be": utf16("utf-16be unicodefffe", false),
  "windows-1252": {
    labels:
      "windows-1252 cp1252 x-cp1252 latin1 l1 csisolatin1 ascii us-ascii ansi_x3.4-1968 cp819 ibm819 " +
      "iso-8859-1 iso8859-1 iso88591 iso_8859-1 iso_8859-1:1987 iso-ir-100",
    decode: web.decodeWindows1252,
    unfinished: () => 0,
  },
};

/** The names of the encodings, by their labels. */
const NAMES = new Map(
  Object.entries(ENCODINGS).flatMap(([name, { labels }]) => labels.split(" ").map((label) => [label, name])),
);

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
    const encoding =
      NAMES.get(label) ?? NAMES.get(`${label}`.replace(/^[\t\n\f\r ]+|[\t\n\f\r ]+$/g, "").toLowerCase());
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
    const isStream = Boolean(options?.stream);
    const bytes = concatenate(this.#pending, toBytes(input));
    const end = bytes.length - (isStream ? unfinished(bytes) : 0);
    const isFirst = !this.#hasBegun;
    // If the bytes are invalid, the next call gets none of them.
    this.#pending = NO_BYTES;
    this.#hasBegun &&= isStream;
    const text = decode(end < bytes.length ? bytes.subarray(0, end) : bytes, this.#isFatal);
    if (end < bytes.length) this.#pending = bytes.slice(end);
    this.#hasBegun ||= isStream && end > 0;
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
    const length = byte > 0xf4 ? 1 : byte >= 0xf0 ? 4 : byte >= 0xe0 ? 3 : byte >= 0xc2 ? 2 : 1;
    // The second byte can already show an overlong form, a surrogate, or a code point that is too large.
    const second = bytes[bytes.length - count + 1];
    const lowest = byte === 0xe0 ? 0xa0 : byte === 0xf0 ? 0x90 : 0x80;
    const highest = byte === 0xed ? 0x9f : byte === 0xf4 ? 0x8f : 0xbf;
    return count < length && (count === 1 || (second >= lowest && second <= highest)) ? count : 0;
  }
  return 0;
}

/** @type {(labels: string, isLittleEndian: boolean) => Encoding} */
function utf16(labels, isLittleEndian) {
  /** @param {Uint8Array} bytes */
  const unfinished = (bytes) => {
    const odd = bytes.length % 2;
    const endsInLeadSurrogate = (bytes[bytes.length - odd - (isLittleEndian ? 1 : 2)] & 0xfc) === 0xd8;
    return odd + (endsInLeadSurrogate ? 2 : 0);
  };
  return { labels, decode: (bytes, isFatal) => web.decodeUtf16(bytes, isFatal, isLittleEndian), unfinished };
}
