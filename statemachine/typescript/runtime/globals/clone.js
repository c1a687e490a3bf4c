// `structuredClone` of the HTML Standard, for the types of the language.
//
// An object is copied by its built-in class. Its prototype and its overridden methods don't count.

import { copyKey } from "./crypto/key.js";
import { web } from "./webidl.js";

/** @typedef {Map<object, object>} Copies The objects that were copied so far, so that cycles and shared parts stay. */

/** The classes that an error keeps. Others become `Error`. */
const ERRORS = [EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError];
/** The tags of web APIs that are ordinary objects here. Their contents aren't properties, so a copy would be empty. */
const WEB_TAGS = /^(URL|URLSearchParams( Iterator)?|Text..coder|Headers|Request|Response|Intl\..*)$/;

/** @type {(value: unknown, options?: { transfer?: Iterable<ArrayBuffer> }) => unknown} */
export function structuredClone(value, options) {
  if (options?.transfer === undefined) return clone(value, new Map());
  const buffers = [...options.transfer];
  const areUsable = buffers.every((buffer) => buffer instanceof ArrayBuffer && !buffer.detached);
  if (!areUsable || new Set(buffers).size < buffers.length) {
    throw new DOMException("structuredClone can transfer only ArrayBuffers, and each only once", "DataCloneError");
  }
  const copy = clone(value, new Map());
  // A transfer is a copy after which the original is detached.
  for (const buffer of buffers) buffer.transfer(0);
  return copy;
}

/** @type {(value: unknown, copies: Copies) => unknown} */
function clone(value, copies) {
  if (typeof value !== "object" || value === null) {
    if (typeof value === "symbol" || typeof value === "function") throw uncloneable(`a ${typeof value}`);
    return value;
  }
  const known = copies.get(value);
  if (known) return known;
  const type = web.builtInClass(value);
  const source = Object(value);
  const copy = type === "Object" && !(Symbol.toStringTag in value) ? {} : Object(create(value, type, copies));
  copies.set(value, copy);
  if (type === "Object" || type === "Array") {
    for (const key of Object.keys(value)) {
      const item = clone(source[key], copies);
      // A getter may have deleted the property.
      if (item === undefined && !Object.hasOwn(value, key)) continue;
      if (key in copy) define(copy, key, item, true);
      else copy[key] = item;
    }
    if (type === "Array") copy.length = source.length;
  } else if (type === "Map") {
    for (const entry of [...Map.prototype.entries.call(value)])
      copy.set(clone(entry[0], copies), clone(entry[1], copies));
  } else if (type === "Set") {
    for (const item of [...Set.prototype.values.call(value)]) copy.add(clone(item, copies));
  } else if (type === "Error" || type === "DOMException") {
    define(copy, "stack", typeof source.stack === "string" ? source.stack : undefined, false);
    if (Object.hasOwn(value, "cause")) define(copy, "cause", clone(source.cause, copies), false);
  }
  return copy;
}

/**
 * Copies an object, but not yet the parts that can lead back to it.
 * @type {(value: object, type: string, copies: Copies) => object}
 */
function create(value, type, copies) {
  const source = Object(value);
  switch (type) {
    case "Object": {
      const tag = source[Symbol.toStringTag];
      if (typeof tag === "string" && WEB_TAGS.test(tag)) throw uncloneable(`a ${tag}`);
      return tag === "CryptoKey" ? copyKey(value) : {};
    }
    case "Array":
      return [];
    case "Map":
      return new Map();
    case "Set":
      return new Set();
    case "Date":
      return new Date(Date.prototype.getTime.call(value));
    case "RegExp":
      return new RegExp(source);
    case "Boolean":
    case "Number":
    case "String":
    case "BigInt":
      return Object(Reflect.apply(globalThis[type].prototype.valueOf, value, []));
    case "Error": {
      const message = Object.getOwnPropertyDescriptor(value, "message")?.value;
      return new (ERRORS.find(({ name }) => name === source.name) ?? Error)(message);
    }
    case "DOMException":
      return new DOMException(source.message, source.name);
    case "ArrayBuffer":
      return copyBuffer(source);
    default:
      if (!ArrayBuffer.isView(value)) throw uncloneable(`a ${type}`);
      return copyView(value, type, copies);
  }
}

/** @param {ArrayBuffer} buffer */
function copyBuffer(buffer) {
  if (buffer.detached) throw uncloneable("a detached ArrayBuffer");
  const copy = new ArrayBuffer(buffer.byteLength, buffer.resizable ? { maxByteLength: buffer.maxByteLength } : {});
  new Uint8Array(copy).set(new Uint8Array(buffer));
  return copy;
}

/** @type {(view: ArrayBufferView, type: string, copies: Copies) => object} */
function copyView(view, type, copies) {
  if (!isInBounds(view)) throw uncloneable(`a ${type} whose buffer has shrunk or is detached`);
  const length = followsBuffer(view) ? undefined : "length" in view ? view.length : view.byteLength;
  return new (Reflect.get(globalThis, type))(clone(view.buffer, copies), view.byteOffset, length);
}

/** Whether a view grows and shrinks with its buffer. Only a trial shows that. @param {ArrayBufferView} view */
function followsBuffer(view) {
  const { buffer, byteLength } = view;
  if (!(buffer instanceof ArrayBuffer && buffer.resizable)) return false;
  const saved = new Uint8Array(buffer).slice();
  buffer.resize(byteLength > 0 ? view.byteOffset : Math.min(buffer.maxByteLength, saved.length + 8));
  const follows = isInBounds(view) && view.byteLength !== byteLength;
  buffer.resize(saved.length);
  new Uint8Array(buffer).set(saved);
  return follows;
}

/** @param {ArrayBufferView} view */
function isInBounds(view) {
  try {
    return view instanceof DataView ? view.byteLength >= 0 : Boolean(Uint8Array.prototype.keys.call(view));
  } catch {
    return false;
  }
}

/**
 * Unlike an assignment, also works for the key `__proto__`.
 * @type {(owner: object, key: string, value: unknown, enumerable: boolean) => void}
 */
function define(owner, key, value, enumerable) {
  Object.defineProperty(owner, key, { value, enumerable, writable: true, configurable: true });
}

/** @param {string} what */
function uncloneable(what) {
  return new DOMException(`structuredClone can't copy ${what}`, "DataCloneError");
}
