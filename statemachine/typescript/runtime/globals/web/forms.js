// `Blob`, `File` and `FormData`, with whole contents in memory.

import { native } from "../../native.js";
import { toBytes, toText } from "../webidl.js";

/** @typedef {string | File} FormValue */

/** Returns the content of a blob, without copying it. @type {(blob: Blob) => Uint8Array} */
export let bytesOf;

/** @type {(parts: Iterable<unknown>) => Uint8Array} */
function join(parts) {
  const chunks = Array.from(parts, (part) => {
    if (part instanceof Blob) return bytesOf(part);
    return part instanceof ArrayBuffer || ArrayBuffer.isView(part) ? toBytes(part) : native.encodeUtf8(`${part}`);
  });
  const joined = new Uint8Array(chunks.reduce((sum, chunk) => sum + chunk.length, 0));
  chunks.reduce((at, chunk) => (joined.set(chunk, at), at + chunk.length), 0);
  return joined;
}

export class Blob {
  #bytes;
  #type;

  static {
    bytesOf = (blob) => blob.#bytes;
  }

  /**
   * @param {Iterable<unknown>} [parts]
   * @param {{type?: string}} [options]
   */
  constructor(parts = [], { type = "" } = {}) {
    if (typeof parts !== "object") throw new TypeError("the parts of a blob must be a list");
    this.#bytes = join(parts);
    this.#type = /^[ -~]*$/.test(type) ? `${type}`.toLowerCase() : "";
  }

  get size() {
    return this.#bytes.length;
  }

  get type() {
    return this.#type;
  }

  /** @type {(start?: number, end?: number, type?: string) => Blob} */
  slice(start, end, type) {
    return new Blob([this.#bytes.subarray(start, end)], { type });
  }

  async bytes() {
    return this.#bytes.slice();
  }

  async arrayBuffer() {
    return this.#bytes.slice().buffer;
  }

  async text() {
    return native.decodeUtf8(this.#bytes, false).replace(/^\uFEFF/, "");
  }
}

export class File extends Blob {
  #name;
  #lastModified;

  /**
   * @param {Iterable<unknown>} parts
   * @param {string} name
   * @param {{type?: string, lastModified?: number}} [options]
   */
  constructor(parts, name, options = {}) {
    super(parts, options);
    this.#name = toText(name);
    this.#lastModified = options.lastModified;
  }

  get name() {
    return this.#name;
  }

  get lastModified() {
    return this.#lastModified ?? Date.now();
  }
}

/** @type {(name: string, value: unknown, fileName?: string) => [string, FormValue]} */
function entryOf(name, value, fileName) {
  if (!(value instanceof Blob)) return [toText(name), toText(value)];
  if (value instanceof File && fileName === undefined) return [toText(name), value];
  return [toText(name), new File([value], fileName ?? "blob", { type: value.type })];
}

export class FormData {
  /** @type {[string, FormValue][]} */
  #entries = [];

  /** @type {(name: string, value: unknown, fileName?: string) => void} */
  append(name, value, fileName) {
    this.#entries.push(entryOf(name, value, fileName));
  }

  /** @type {(name: string, value: unknown, fileName?: string) => void} */
  set(name, value, fileName) {
    const first = this.#entries.findIndex(([known]) => known === toText(name));
    this.delete(name);
    this.#entries.splice(first < 0 ? this.#entries.length : first, 0, entryOf(name, value, fileName));
  }

  /** @param {string} name */
  delete(name) {
    this.#entries = this.#entries.filter(([known]) => known !== toText(name));
  }

  /** @param {string} name */
  get(name) {
    return this.#entries.find(([known]) => known === toText(name))?.[1] ?? null;
  }

  /** @param {string} name */
  getAll(name) {
    return this.#entries.filter(([known]) => known === toText(name)).map(([, value]) => value);
  }

  /** @param {string} name */
  has(name) {
    return this.get(name) !== null;
  }

  entries() {
    return this.#entries.values().map(([name, value]) => /** @type {[string, FormValue]} */ ([name, value]));
  }

  keys() {
    return this.entries().map(([name]) => name);
  }

  values() {
    return this.entries().map(([, value]) => value);
  }

  /** @type {(callback: (value: FormValue, name: string, form: FormData) => void, receiver?: unknown) => void} */
  forEach(callback, receiver) {
    for (const [name, value] of this) callback.call(receiver, value, name, this);
  }

  [Symbol.iterator]() {
    return this.entries();
  }
}

/** @type {(contentType: string, body: Uint8Array) => FormData} */
export function decodeMultipart(contentType, body) {
  const form = new FormData();
  for (const [name, fileName, type, bytes] of native.parseMultipart(contentType, body)) {
    if (fileName === null) form.append(name, native.decodeUtf8(bytes, false));
    else form.append(name, new File([bytes], fileName, { type: type ?? "text/plain" }));
  }
  return form;
}

/**
 * Returns a form's body and its `content-type`. The boundary isn't random, so that a workflow's replay gets the same
 * request.
 * @type {(form: FormData) => [Uint8Array, string]}
 */
export function encodeMultipart(form) {
  const quoted = (/** @type {string} */ text) => `"${text.replace(/["\r\n]/g, encodeURIComponent)}"`;
  const parts = Array.from(form, ([name, value]) => {
    const disposition = `content-disposition: form-data; name=${quoted(name)}`;
    if (typeof value === "string") return join([`${disposition}\r\n\r\n`, value.replace(/\r\n?|\n/g, "\r\n")]);
    const type = value.type || "application/octet-stream";
    return join([`${disposition}; filename=${quoted(value.name)}\r\ncontent-type: ${type}\r\n\r\n`, value]);
  });
  const text = native.decodeUtf8(join(parts), false);
  let [boundary, attempt] = ["", 0];
  do boundary = `form-boundary-${attempt++}-x`;
  while (text.includes(boundary));
  const body = join([...parts.flatMap((part) => [`--${boundary}\r\n`, part, "\r\n"]), `--${boundary}--\r\n`]);
  return [body, `multipart/form-data; boundary=${boundary}`];
}
