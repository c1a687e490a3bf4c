// The tags of locales, and `Intl.Locale`.
//
// The tag `de-AT-u-co-phonebk` has the base name `de-AT`, and after `-u-` keywords, which act as options.

import { icu, remembering } from "./icu.js";
import { CASE_ORDERS, choice, code, flag, HOUR_CYCLES, toOptions } from "./options.js";

/**
 * A canonical tag. `head` and `tail` are what precedes and follows the extension `-u-`.
 * @typedef {Record<"text" | "baseName" | "head" | "attributes" | "tail", string> & { keywords: Keywords }} Tag
 * @typedef {Record<string, string | undefined>} Keywords The value "true" is empty.
 */

const BASE_NAME = /^(\w+)(?:-([A-Z][a-z]{3}))?(?:-([A-Z]{2}|\d{3})\b)?(?:-(.+))?$/;
const WEEKDAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/**
 * Applies a function of ICU4X to a tag. ICU4X refuses languages of 5 to 8 letters, such as the common "default".
 * @type {(tag: string, change: (tag: string) => string | null) => string | undefined}
 */
function withAnyLanguage(tag, change) {
  const long = /^[a-z]{5,8}(?=-|$)/i.exec(tag)?.[0];
  return long ? change(`qaa${tag.slice(long.length)}`)?.replace("qaa", long.toLowerCase()) : (change(tag) ?? undefined);
}

/** @type {(key: string, value: string) => string} */
export function canonicalValue(key, value) {
  const canonical = icu.text("und", "aliases", `${key}-${value}`) || value;
  return canonical === "true" ? "" : canonical;
}

/** @type {(keywords: Keywords, attributes?: string) => string} */
export function extensionOf(keywords, attributes = "") {
  let text = attributes;
  for (const key of Object.keys(keywords).toSorted()) {
    if (keywords[key] !== undefined) text += keywords[key] ? `-${key}-${keywords[key]}` : `-${key}`;
  }
  return text && `-u${text}`;
}

/** @type {(text: string) => Tag} */
const parse = remembering((text) => {
  const tag = withAnyLanguage(text, icu.canonicalize);
  if (!tag) throw new RangeError(`"${text}" is no valid locale, such as "en-US"`);
  const [, start = tag, attributes = "", pairs = "", tail = ""] =
    /^((?:(?!-x-).)*?)-u\b((?:-\w{3,})*)((?:-\w{2,})*)(.*)/.exec(tag) ?? [];
  const head = start.replace(
    /-([a-z]\d)-(\w{3,})(?<!-x-.*)/g,
    (_, key, value) => `-${key}-${canonicalValue(key, value) || value}`,
  );
  /** @type {Keywords} */
  const keywords = Object.create(null);
  for (const pair of pairs.match(/\w\w(-\w{3,})*/g) ?? []) {
    keywords[pair.slice(0, 2)] = canonicalValue(pair.slice(0, 2), pair.slice(3));
  }
  const baseName = head.replace(/-\w-.*/, "");
  return { text: head + extensionOf(keywords, attributes) + tail, baseName, head, attributes, keywords, tail };
});

/** Returns the tag of a `Locale`, and undefined for other objects. @type {(object: object) => Tag | undefined} */
let tagOfLocale;

/** @type {(locale: unknown) => Tag} */
function toTag(locale) {
  if (typeof locale === "string") return parse(locale);
  if (Object(locale) !== locale) throw new TypeError("a locale must be a string or an object");
  return tagOfLocale(Object(locale)) ?? parse(`${locale}`);
}

/** Reads the first argument of a format: nothing, a locale, or a list of them. @type {(locales: unknown) => Tag[]} */
export function tagsOf(locales) {
  if (locales === undefined) return [];
  if (typeof locales === "string" || tagOfLocale(Object(locales))) return [toTag(locales)];
  const tags = new Map();
  Array.prototype.forEach.call(locales, (locale) => {
    const tag = toTag(locale);
    tags.set(tag.text, tag);
  });
  return [...tags.values()];
}

/** Returns the language, the script, the region and the variants. @type {(baseName: string) => string[]} */
export const subtagsOf = (baseName) => BASE_NAME.exec(baseName)?.slice(1) ?? [];

/** @type {(tag: string, isMaximal: boolean) => string} */
export function withLikelySubtags(tag, isMaximal) {
  const change = (/** @type {string} */ tag) => {
    // ICU4X doesn't guess English for an unknown language, as the standard does.
    const maximal = icu.withLikelySubtags(tag, true).replace(/^und\b/, "en");
    return icu.withLikelySubtags(maximal, isMaximal);
  };
  return withAnyLanguage(tag, change) ?? tag;
}

export class Locale {
  #tag;

  static {
    tagOfLocale = (object) => (#tag in object ? object.#tag : undefined);
  }

  /** @param {unknown} locale @param {unknown} given */
  constructor(locale, given = undefined) {
    const [{ baseName, head, attributes, keywords, tail }, options] = [toTag(locale), toOptions(given)];
    const [language, script, region, variants] = subtagsOf(baseName);
    const subtags = [
      code(options, "language", /^([a-z]{2,3}|[a-z]{5,8})$/i) ?? language,
      code(options, "script", /^[a-z]{4}$/i) ?? script,
      code(options, "region", /^([a-z]{2}|\d{3})$/i) ?? region,
      code(options, "variants", /^(([a-z\d]{5,8}|\d[a-z\d]{3})(-(?!$)|$))+$/i) ?? variants,
    ];
    const ca = code(options, "calendar") ?? keywords.ca;
    const co = code(options, "collation") ?? keywords.co;
    const day = code(options, "firstDayOfWeek", /^([0-7]|[a-z\d]{3,8}(-[a-z\d]{3,8})*)$/i) ?? keywords.fw;
    const fw = day?.length === 1 ? WEEKDAYS[Number(day)] : day;
    const hc = choice(options, "hourCycle", HOUR_CYCLES) ?? keywords.hc;
    const kf = choice(options, "caseFirst", CASE_ORDERS) ?? keywords.kf;
    const kn = flag(options.numeric)?.toString() ?? keywords.kn;
    const nu = code(options, "numberingSystem") ?? keywords.nu;
    const extension = extensionOf({ ...keywords, ca, co, fw, hc, kf, kn, nu }, attributes);
    const rest = (head.slice(baseName.length) + tail).replace(/(?=-x-)|$/, extension);
    this.#tag = parse(subtags.filter(Boolean).join("-") + rest);
  }

  static {
    /** @type {Record<string, (tag: Tag) => unknown>} */
    const properties = {
      baseName: (tag) => tag.baseName,
      language: (tag) => subtagsOf(tag.baseName)[0],
      script: (tag) => subtagsOf(tag.baseName)[1],
      region: (tag) => subtagsOf(tag.baseName)[2],
      variants: (tag) => subtagsOf(tag.baseName)[3],
      calendar: (tag) => tag.keywords.ca,
      collation: (tag) => tag.keywords.co,
      firstDayOfWeek: (tag) => tag.keywords.fw,
      hourCycle: (tag) => tag.keywords.hc,
      caseFirst: (tag) => tag.keywords.kf,
      numeric: (tag) => tag.keywords.kn === "",
      numberingSystem: (tag) => tag.keywords.nu,
      // The standard's earlier form of `getWeekInfo()`, which services may use.
      weekInfo: weekOf,
    };
    for (const [name, read] of Object.entries(properties)) {
      const { get } = {
        /** @this {Locale} */
        get() {
          return read(this.#tag);
        },
      };
      Object.defineProperty(get, "name", { value: `get ${name}` });
      Object.defineProperty(this.prototype, name, { get, configurable: true });
    }
  }

  maximize() {
    return new Locale(withLikelySubtags(this.#tag.text, true));
  }

  minimize() {
    return new Locale(withLikelySubtags(this.#tag.text, false));
  }

  getTextInfo() {
    return { direction: icu.isRightToLeft(withShortLanguage(this.#tag)) ? "rtl" : "ltr" };
  }

  /** The standard has dropped `minimalDays`, but without it Luxon numbers the weeks of the USA wrongly. */
  getWeekInfo() {
    return Object.defineProperty(weekOf(this.#tag), "minimalDays", { enumerable: false });
  }

  toString() {
    return this.#tag.text;
  }
}

/** @type {(tag: Tag) => string} */
const withShortLanguage = (tag) => tag.text.replace(/^\w{5,}/, "und");

/** @param {Tag} tag */
function weekOf(tag) {
  const [firstDay, ...weekend] = icu.week(withShortLanguage(tag));
  const [, , region = ""] = subtagsOf(withLikelySubtags(tag.baseName, true));
  return { firstDay, weekend: weekend.sort(), minimalDays: Number(icu.text("und", "minimalDays", region) || 1) };
}
