// `structuredClone` of the HTML Standard, for the types of the language.

/** The classes that an error keeps. Others become `Error`. */
const ERRORS = [EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError];

/** @type {(value: unknown, options?: { transfer?: Iterable<ArrayBuffer> }) => unknown} */
export function structuredClone(value, options) {
  const copy = clone(value, new Map());
  // A transfer is a copy after which the original is detached.
  for (const buffer of options?.transfer ?? []) buffer.transfer(0);
  return copy;
}

/**
 * @param {unknown} value
 * @param {Map<object, object>} copies The objects that were copied so far, so that cycles and shared parts stay.
 * @returns {unknown}
 */
function clone(value, copies) {
  if (typeof value === "symbol" || typeof value === "function") throw uncloneable(`a ${typeof value}`);
  if (typeof value !== "object" || value === null) return value;
  const known = copies.get(value);
  if (known) return known;
  const copy = cloneLeaf(value, copies) ?? emptyLike(value);
  copies.set(value, copy);
  if (value instanceof Map && copy instanceof Map) {
    for (const [key, item] of value) copy.set(clone(key, copies), clone(item, copies));
  } else if (value instanceof Set && copy instanceof Set) {
    for (const item of value) copy.add(clone(item, copies));
  } else if (value instanceof Error) {
    for (const key of ["stack", "cause"]) {
      if (key in value) define(copy, key, clone(Reflect.get(value, key), copies), false);
    }
  } else if (Array.isArray(copy) || Object.getPrototypeOf(copy) === Object.prototype) {
    for (const [key, item] of Object.entries(value)) define(copy, key, clone(item, copies), true);
  }
  return copy;
}

/**
 * Copies an object that can't be part of a cycle. Returns undefined for other objects.
 * @type {(value: object, copies: Map<object, object>) => object | undefined}
 */
function cloneLeaf(value, copies) {
  if (value instanceof Date) return new Date(value.getTime());
  if (value instanceof RegExp) return new RegExp(value.source, value.flags);
  if (value instanceof ArrayBuffer) return value.slice(0);
  if (ArrayBuffer.isView(value)) {
    const length = "length" in value ? value.length : value.byteLength;
    return new (Reflect.get(globalThis, tag(value)))(clone(value.buffer, copies), value.byteOffset, length);
  }
  if ([Boolean, Number, String, BigInt].some((type) => value instanceof type)) return Object(value.valueOf());
  return undefined;
}

/** @type {(value: object) => object} */
function emptyLike(value) {
  if (Array.isArray(value)) return new Array(value.length);
  if (value instanceof Map) return new Map();
  if (value instanceof Set) return new Set();
  if (value instanceof DOMException) return new DOMException(value.message, value.name);
  if (value instanceof Error) return new (ERRORS.find(({ name }) => name === value.name) ?? Error)(value.message);
  // The contents of these built-ins aren't properties, so an empty object would be a wrong copy.
  if (/^(Promise|Weak(Map|Set)|Symbol|Shared.*|URL.*|Text..coder|.*Generator|.*Iterator.*)$/.test(tag(value))) {
    throw uncloneable(`a ${tag(value)}`);
  }
  return {};
}

/** @param {object} value */
function tag(value) {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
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
