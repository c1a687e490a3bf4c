// Chooses the locale of a format from those that a script asks for.
//
// For `["xx", "de-LI-1996-u-nu-thai"]`, that is `de-LI`, with Thai digits unless an option names others.

import { icu, remembering } from "./icu.js";
import { canonicalValue, extensionOf, tagsOf, withLikelySubtags } from "./locale.js";
import { choice, toOptions, unsupported } from "./options.js";

/** @import { Keywords, Tag } from "./locale.js" */
/** @import { Options } from "./options.js" */

export const DEFAULT = { name: "en-US", source: "en-US", isSupported: true };
/** Languages that browsers know, but for which ICU4X has no plural rules, or CLDR no texts. */
const INCOMPLETE = ["ars", "ff"];
const MATCHERS = ["best fit", "lookup"];
/** @type {Keywords} */
const NO_KEYWORDS = Object.create(null);

/** Shortens a base name until CLDR knows it. The `source` of its texts has the script: zh-Hant-TW for zh-TW. */
const match = remembering((baseName) => {
  if (INCOMPLETE.includes(baseName.split("-")[0])) return { name: baseName, source: baseName, isSupported: false };
  for (let name = baseName; name && name !== "und"; name = name.replace(/-?\w+$/, "")) {
    const source = icu.hasTexts(name) === null && /^\w+-\w\w$/.test(name) ? withLikelySubtags(name, true) : name;
    const isSupported = icu.hasTexts(source);
    if (isSupported !== null) return { name, source, isSupported };
  }
  return null;
});

/** @type {(locales: unknown, options: unknown) => string[]} */
export function supportedLocales(locales, options) {
  const tags = tagsOf(locales);
  choice(toOptions(options), "localeMatcher", MATCHERS);
  return tags.filter((tag) => match(tag.baseName)?.isSupported).map((tag) => tag.text);
}

export class ChosenLocale {
  #name;
  #keywords;
  /** The keywords that have had an effect. */
  #used = NO_KEYWORDS;
  /** The tag for the functions of ICU4X. */
  source;

  /**
   * Without a supported locale, the standard takes the default. That happens only if browsers know none of `tags`.
   * @param {Tag[]} tags
   * @param {Options} options
   */
  constructor(tags, options) {
    choice(options, "localeMatcher", MATCHERS);
    const tag =
      tags.length < 2
        ? tags[0]
        : (tags.find((tag) => match(tag.baseName)?.isSupported) ?? tags.find((tag) => match(tag.baseName)));
    const found = tag && match(tag.baseName);
    const { name, source, isSupported } = found ?? DEFAULT;
    if (!isSupported) unsupported(`the locale "${name}"`, `Name a substitute too, as in ["${name}", "en"]`);
    this.#name = name;
    this.#keywords = found ? tag.keywords : NO_KEYWORDS;
    this.source = source;
  }

  /** The `locale` of `resolvedOptions()`. */
  get tag() {
    return this.#name + extensionOf(this.#used);
  }

  /**
   * Returns the value of an option, or else that of its keyword. The standard ignores unknown values.
   * @type {(key: string, option: string | undefined, isKnown: (value: string) => unknown) => string | undefined}
   */
  setting(key, option, isKnown) {
    const keyword = this.#keywords[key];
    if (option !== undefined && !isKnown(option)) option = canonicalValue(key, option);
    if (option !== undefined && option !== keyword && isKnown(option)) return option;
    if (keyword === undefined || !isKnown(keyword)) return undefined;
    this.#used = { ...this.#used, [key]: keyword };
    return keyword;
  }
}
