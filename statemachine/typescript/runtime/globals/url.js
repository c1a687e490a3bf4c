// `URL` and `URLSearchParams` of the URL Standard. The engine parses URLs, with the crate `url`.

import { native } from "../native.js";
import { setTag, toText } from "./webidl.js";

/** @typedef {import("../native.js").UrlParts} UrlParts */

const PARTS = /** @type {(keyof UrlParts)[]} */ (
  "href origin protocol username password host hostname port pathname search hash".split(" ")
);

/** Gives parameters the query of their URL, and the function that changes it. Only `URL` may do so. */
let bind = /** @type {(parameters: URLSearchParams, query: string, onChange: (query: string) => void) => void} */ (
  () => {}
);

export class URLSearchParams {
  /** @type {[string, string][]} */
  #pairs = [];
  /** @type {((query: string) => void) | undefined} */
  #onChange;

  static {
    bind = (parameters, query, onChange) => {
      parameters.#pairs = parseQuery(query);
      parameters.#onChange = onChange;
    };
  }

  /** @param {string | Record<string, string> | Iterable<Iterable<string>>} init */
  constructor(init = "") {
    if (typeof init !== "object" || init === null) {
      this.#pairs = parseQuery(toText(init));
      return;
    }
    for (const pair of Symbol.iterator in init ? init : Object.entries(init)) {
      const items = typeof pair === "object" ? [...pair] : [];
      if (items.length !== 2) throw new TypeError("each parameter must be a pair of a name and a value");
      this.#pairs.push([toText(items[0]), toText(items[1])]);
    }
  }

  get size() {
    return this.#pairs.length;
  }

  /** @type {(name: string, value: string) => void} */
  append(name, value) {
    this.#pairs.push([toText(name), toText(value)]);
    this.#changed();
  }

  /** @type {(name: string, value?: string) => void} */
  delete(name, value) {
    const matches = matcher(name, value);
    this.#pairs = this.#pairs.filter((pair) => !matches(pair));
    this.#changed();
  }

  /** @param {string} name */
  get(name) {
    return this.#pairs.find(matcher(name))?.[1] ?? null;
  }

  /** @param {string} name */
  getAll(name) {
    return this.#pairs.filter(matcher(name)).map(([, value]) => value);
  }

  /** @type {(name: string, value?: string) => boolean} */
  has(name, value) {
    return this.#pairs.some(matcher(name, value));
  }

  /** @type {(name: string, value: string) => void} */
  set(name, value) {
    const matches = matcher(name);
    const first = this.#pairs.find(matches);
    if (!first) return this.append(name, value);
    first[1] = toText(value);
    this.#pairs = this.#pairs.filter((pair) => pair === first || !matches(pair));
    this.#changed();
  }

  sort() {
    this.#pairs.sort(([a], [b]) => (a < b ? -1 : a > b ? 1 : 0));
    this.#changed();
  }

  /** @returns {Generator<[string, string]>} */
  *entries() {
    // An iterator sees the changes that are made while it runs.
    for (let index = 0; index < this.#pairs.length; index++) yield [...this.#pairs[index]];
  }

  *keys() {
    for (const [name] of this) yield name;
  }

  *values() {
    for (const [, value] of this) yield value;
  }

  [Symbol.iterator]() {
    return this.entries();
  }

  /** @type {(visit: (value: string, name: string, all: URLSearchParams) => void, self?: unknown) => void} */
  forEach(visit, self) {
    for (const [name, value] of this) visit.call(self, value, name, this);
  }

  toString() {
    return this.#pairs.map(([name, value]) => `${encode(name)}=${encode(value)}`).join("&");
  }

  #changed() {
    this.#onChange?.(this.toString());
  }
}

export class URL {
  /** @type {UrlParts} */
  #parts;
  /** @type {URLSearchParams | undefined} */
  #parameters;

  static {
    for (const part of PARTS) {
      /** @type {PropertyDescriptor & ThisType<URL>} */
      const property = {
        get() {
          return this.#parts[part];
        },
        set(value) {
          this.#set(part, toText(value));
          if (part === "href" || part === "search") this.#bindParameters();
        },
        enumerable: true,
        configurable: true,
      };
      if (part === "origin") delete property.set;
      Object.defineProperty(this.prototype, part, property);
    }
  }

  /**
   * @param {unknown} url
   * @param {unknown} [base]
   */
  constructor(url, base) {
    this.#parts = parseOrThrow(url, base);
  }

  /** @type {(url: unknown, base?: unknown) => boolean} */
  static canParse(url, base) {
    return parse(url, base) !== null;
  }

  /** @type {(url: unknown, base?: unknown) => URL | null} */
  static parse(url, base) {
    return URL.canParse(url, base) ? new URL(url, base) : null;
  }

  get searchParams() {
    if (!this.#parameters) {
      this.#parameters = new URLSearchParams();
      this.#bindParameters();
    }
    return this.#parameters;
  }

  toString() {
    return this.#parts.href;
  }

  toJSON() {
    return this.#parts.href;
  }

  /**
   * Ignores an invalid value, as the standard demands, except for the whole URL.
   * @type {(part: string, value: string) => void}
   */
  #set(part, value) {
    this.#parts = part === "href" ? parseOrThrow(value) : native.changeUrl(this.#parts.href, part, value);
  }

  #bindParameters() {
    if (this.#parameters) bind(this.#parameters, this.#parts.search, (query) => this.#set("search", query));
  }
}

setTag(URLSearchParams);
setTag(URL);

/** @type {(url: unknown, base?: unknown) => UrlParts | null} */
function parse(url, base) {
  return native.parseUrl(toText(url), base === undefined ? undefined : toText(base));
}

/** @type {(url: unknown, base?: unknown) => UrlParts} */
function parseOrThrow(url, base) {
  const parts = parse(url, base);
  if (!parts) throw new TypeError(`Invalid URL: ${JSON.stringify(toText(url))}`);
  return parts;
}

/** @type {(name: string, value?: string) => (pair: [string, string]) => boolean} */
function matcher(name, value) {
  const [wantedName, wantedValue] = [toText(name), value === undefined ? undefined : toText(value)];
  return (pair) => pair[0] === wantedName && (wantedValue === undefined || pair[1] === wantedValue);
}

/** @type {(query: string) => [string, string][]} */
function parseQuery(query) {
  const fields = (query[0] === "?" ? query.slice(1) : query).split("&").filter(Boolean);
  return fields.map((field) => {
    const end = field.indexOf("=");
    return end < 0 ? [decode(field), ""] : [decode(field.slice(0, end)), decode(field.slice(end + 1))];
  });
}

/** Unlike `decodeURIComponent`, accepts stray percent signs and invalid UTF-8. @param {string} text */
function decode(text) {
  /** @param {string} escapes */
  const unescape = (escapes) => native.decodeUtf8(Uint8Array.fromHex(escapes.replaceAll("%", "")), false) ?? "";
  return text.replaceAll("+", " ").replace(/(%[0-9a-f]{2})+/gi, unescape);
}

/** @param {string} text */
function encode(text) {
  /** @param {string} found */
  const escape = (found) => (found === "%20" ? "+" : `%${found.charCodeAt(0).toString(16).toUpperCase()}`);
  return encodeURIComponent(text).replace(/%20|[!'()~]/g, escape);
}
