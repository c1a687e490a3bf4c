// `URL` of the URL Standard. The engine parses URLs, and changes their parts.
//
// A change of `searchParams` doesn't touch its URL. The URL asks for the query when `href` or `search` is read.

import { native } from "../native.js";
import { URLSearchParams, changedQuery, load } from "./parameters.js";
import { setTag, toText } from "./webidl.js";

export { URLSearchParams };

/** @typedef {import("../native.js").UrlParts} UrlParts */

const PARTS = /** @type {(keyof UrlParts)[]} */ (
  "href origin protocol username password host hostname port pathname search hash".split(" ")
);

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
          return this.#get(part);
        },
        set(value) {
          this.#set(part, toText(value));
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
    return (this.#parameters ??= new URLSearchParams(this.#parts.search));
  }

  toString() {
    return this.#get("href");
  }

  toJSON() {
    return this.#get("href");
  }

  /** @param {keyof UrlParts} part */
  #get(part) {
    const query = this.#parameters && hasQuery(part) ? changedQuery(this.#parameters) : undefined;
    if (query === undefined) return this.#parts[part];
    const search = query && "?" + query;
    if (part === "search") return search;
    const { href } = this.#parts;
    const beforeHash = href.split("#", 1)[0];
    return beforeHash.split("?", 1)[0] + search + href.slice(beforeHash.length);
  }

  /**
   * Ignores an invalid value, as the standard demands, except for the whole URL.
   * @type {(part: string, value: string) => void}
   */
  #set(part, value) {
    this.#parts = part === "href" ? parseOrThrow(value) : native.changeUrl(this.#parts.href, part, value);
    if (this.#parameters && hasQuery(part)) load(this.#parameters, this.#parts.search);
  }
}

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

/** @param {string} part */
function hasQuery(part) {
  return part === "href" || part === "search";
}
