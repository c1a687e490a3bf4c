// `Headers` of the Fetch standard. A single value stays the same string, by which a literal with a secret is known.

const NAMES_MAX = 200;
/** The valid names so far, with their lower case, because regular expressions are slow. @type {Map<string, string>} */
const names = new Map();

/** @type {(name: unknown) => string} */
function normalName(name) {
  const text = `${name}`;
  const known = names.get(text);
  if (known) return known;
  if (!/^[\w!#$%&'*+.^`|~-]+$/.test(text)) throw new TypeError(`${JSON.stringify(name)} is an invalid header name`);
  if (names.size >= NAMES_MAX) names.clear();
  names.set(text, text.toLowerCase());
  return text.toLowerCase();
}

/** @type {(name: string, value: unknown) => string} */
function normalValue(name, value) {
  const text = String(value).trim();
  if (text.includes("\n") || text.includes("\r") || text.includes("\0"))
    throw new TypeError(`the header ${name} has an invalid value`);
  return text;
}

/**
 * Gives empty headers the lines of a received message, which the node has checked.
 * @type {(headers: Headers, lines: string) => void}
 */
export let setReceived;
/** Returns a line `name:value` for each header, and for each cookie. @type {(headers: Headers) => string} */
export let linesOf;

export class Headers {
  /** Each replay makes all answers again, so their lines are parsed only if they are read. */
  #lines = "";
  /** @type {Map<string, string[]> | undefined} */
  #parsed;

  static {
    setReceived = (headers, lines) => void (headers.#lines = lines);
    linesOf = (headers) => {
      if (!headers.#parsed) return headers.#lines;
      let lines = "";
      headers.#values.forEach((values, name) => {
        lines += `${name}:${values.join(name === "set-cookie" ? "\nset-cookie:" : ", ")}\n`;
      });
      return lines;
    };
  }

  get #values() {
    if (this.#parsed) return this.#parsed;
    this.#parsed = new Map();
    if (this.#lines)
      for (const line of this.#lines.split("\n")) {
        const colon = line.indexOf(":");
        this.#add(line.slice(0, colon).toLowerCase(), line.slice(colon + 1).trim());
      }
    return this.#parsed;
  }

  /** @param {unknown} [given] */
  constructor(given) {
    if (given === undefined) return;
    if (typeof given !== "object" || given === null) throw new TypeError("headers must be an object, or pairs");
    if (#values in given) {
      this.#parsed = new Map(given.#values);
      return;
    }
    for (const pair of Symbol.iterator in given ? /** @type {Iterable<string[]>} */ (given) : Object.entries(given)) {
      if (pair.length !== 2) throw new TypeError("each header must be a pair of a name and a value");
      this.append(pair[0], pair[1]);
    }
  }

  /** @type {(name: string, value: unknown) => void} */
  append(name, value) {
    this.#add(normalName(name), normalValue(name, value));
  }

  /** @type {(key: string, text: string) => void} */
  #add(key, text) {
    this.#values.set(key, this.#values.get(key)?.concat(text) ?? [text]);
  }

  /** @type {(name: string, value: unknown) => void} */
  set(name, value) {
    this.#values.set(normalName(name), [normalValue(name, value)]);
  }

  /** @param {string} name */
  delete(name) {
    this.#values.delete(normalName(name));
  }

  /** @param {string} name */
  has(name) {
    return this.#values.has(normalName(name));
  }

  /** @param {string} name */
  get(name) {
    return this.#joined(normalName(name));
  }

  /** @param {string} name */
  #joined(name) {
    const values = this.#values.get(name);
    return values?.length === 1 ? values[0] : (values?.join(name === "cookie" ? "; " : ", ") ?? null);
  }

  getSetCookie() {
    return [...(this.#values.get("set-cookie") ?? [])];
  }

  entries() {
    const pairs = [];
    for (const name of [...this.#values.keys()].sort()) {
      if (name === "set-cookie") for (const value of this.getSetCookie()) pairs.push([name, value]);
      else pairs.push([name, this.#joined(name) ?? ""]);
    }
    return pairs.values();
  }

  keys() {
    return this.entries().map(([name]) => name);
  }

  values() {
    return this.entries().map(([, value]) => value);
  }

  /** @type {(callback: (value: string, name: string, headers: Headers) => void, receiver?: unknown) => void} */
  forEach(callback, receiver) {
    for (const [name, value] of this) callback.call(receiver, value, name, this);
  }

  [Symbol.iterator]() {
    return this.entries();
  }
}
