// The classes of `Intl` for the grammar of a language: plurals, relative times such as "in 2 hours", and lists.

import { icu, remembering } from "./icu.js";
import { tagsOf } from "./locale.js";
import { ChosenLocale } from "./lookup.js";
import { readCompactDisplay, resolveNumberFormat } from "./number-format.js";
import { digitParts, fill, pluralForm, textOf } from "./number-parts.js";
import { choice, code, defined, toOptions, WIDTHS } from "./options.js";
import { NOTATIONS, readRounding, toDecimal, toDigits } from "./rounding.js";
import { symbolsOf } from "./symbols.js";

/** @import { Part } from "./number-parts.js" */

/**
 * The languages whose "other" ICU4X's newer CLDR splits up, with the categories that Node.js has for them. Translations
 * lack texts for the new categories, so i18next would answer in another language.
 * @type {Record<string, Record<string, string[] | undefined>>}
 */
const ESTABLISHED = {
  cardinal: { gl: ["one", "other"], vi: ["other"] },
  ordinal: { af: ["other"], bg: ["other"], es: ["other"] },
};

export class PluralRules {
  #format;

  /** @param {unknown} locales @param {unknown} given */
  constructor(locales = undefined, given = undefined) {
    const [tags, options] = [tagsOf(locales), toOptions(given)];
    const { tag, source } = new ChosenLocale(tags, options);
    const type = choice(options, "type", ["cardinal", "ordinal"]) ?? "cardinal";
    const notation = choice(options, "notation", NOTATIONS) ?? "standard";
    const compactDisplay = readCompactDisplay(options, notation);
    const rounding = readRounding(options, notation, 0, 3);
    const categories = ESTABLISHED[type][source.split("-")[0]];
    this.#format = { tag, source, type, notation, compactDisplay, rounding, categories };
  }

  /** @param {unknown} value */
  select(value) {
    return this.#classify(toDecimal(value)).category;
  }

  /** @param {unknown} start @param {unknown} end */
  selectRange(start, end) {
    const { source } = this.#format;
    if (start === undefined || end === undefined) throw new TypeError("selectRange() needs a start and an end");
    const numbers = [toDecimal(start), toDecimal(end)];
    if (numbers.includes("NaN")) throw new RangeError("a range can't start or end with NaN");
    const [first, last] = numbers.map((number) => this.#classify(number));
    return first.text === last.text ? first.category : icu.pluralOfRange(source, first.category, last.category);
  }

  resolvedOptions() {
    const { tag: locale, source, type, notation, compactDisplay, rounding } = this.#format;
    const pluralCategories = this.#format.categories?.slice() ?? icu.pluralCategories(source, type);
    return defined({
      locale,
      type,
      notation,
      compactDisplay,
      ...rounding.limits,
      pluralCategories,
      ...rounding.manner,
    });
  }

  /** @param {string} number */
  #classify(number) {
    if (number === "NaN" || number.endsWith("Infinity")) return { text: number, category: "other" };
    const { source, type, notation, categories } = this.#format;
    const format =
      notation === "compact" || notation === "standard" ? this.#format : { ...this.#format, notation: "standard" };
    const { digits, exponent } = toDigits(format, number);
    const category = icu.plural(source, type, digits, exponent);
    return {
      text: `${digits}e${exponent}`,
      category: !categories || categories.includes(category) ? category : "other",
    };
  }
}

/** Returns the words for -2 to 2, the plural forms of the past, and those of the future. */
const relativePhrases = remembering((key) => {
  const [source, name] = key.split(" ");
  const lists = icu.text(source, "relative", name).split(";");
  return lists.map((list) => list.split("|"));
});

export class RelativeTimeFormat {
  #options;
  #numbers;

  /** @param {unknown} locales @param {unknown} given */
  constructor(locales = undefined, given = undefined) {
    const [tags, options] = [tagsOf(locales), toOptions(given)];
    const locale = new ChosenLocale(tags, options);
    const symbols = symbolsOf(locale, code(options, "numberingSystem"));
    const style = choice(options, "style", WIDTHS) ?? "long";
    const numeric = choice(options, "numeric", ["always", "auto"]) ?? "always";
    this.#options = { locale: locale.tag, style, numeric, numberingSystem: symbols.system };
    this.#numbers = { ...resolveNumberFormat(locale.source, undefined), symbols };
  }

  /** @param {number} value @param {string} unit */
  format(value, unit) {
    return textOf(this.#toParts(+value, `${unit}`));
  }

  /** @param {number} value @param {string} unit */
  formatToParts(value, unit) {
    return this.#toParts(+value, `${unit}`);
  }

  resolvedOptions() {
    return { ...this.#options };
  }

  /** @type {(value: number, name: string) => Part[]} */
  #toParts(value, name) {
    const unit = /^(year|quarter|month|week|day|hour|minute|second)s?$/.exec(name)?.[1];
    if (!unit || !Number.isFinite(value)) throw new RangeError(`${value} ${name} is no relative time`);
    const { source } = this.#numbers;
    const [words, past, future] = relativePhrases(`${source} ${unit}${this.#options.style}`);
    const word = this.#options.numeric === "auto" && Number.isInteger(value) && words[value + 2];
    if (word) return [{ type: "literal", value: word }];
    const number = toDecimal(value);
    const { digits } = toDigits(this.#numbers, number);
    const parts = digitParts(this.#numbers, digits).map((part) => ({ ...part, unit }));
    return fill(`literal|${pluralForm(source, number[0] === "-" ? past : future, digits)}`, parts);
  }
}

export class ListFormat {
  #source;
  #options;

  /** @param {unknown} locales @param {unknown} given */
  constructor(locales = undefined, given = undefined) {
    const [tags, options] = [tagsOf(locales), toOptions(given)];
    if (given !== undefined && given !== options) throw new TypeError("the options must be an object");
    const { tag, source } = new ChosenLocale(tags, options);
    const type = choice(options, "type", ["conjunction", "disjunction", "unit"]) ?? "conjunction";
    this.#source = source;
    this.#options = { locale: tag, type, style: choice(options, "style", WIDTHS) ?? "long" };
  }

  /** @param {Iterable<unknown>} [list] */
  format(list) {
    return textOf(this.#toParts(list));
  }

  /** @param {Iterable<unknown>} [list] */
  formatToParts(list) {
    return this.#toParts(list);
  }

  resolvedOptions() {
    return { ...this.#options };
  }

  /** @param {Iterable<unknown>} list */
  #toParts(list = []) {
    const [items, parts] = /** @type {[string[], Part[]]} */ ([[], []]);
    for (const item of list) {
      if (typeof item !== "string") throw new TypeError("ListFormat formats only strings");
      items.push(item);
    }
    icu.listLiterals(this.#source, this.#options.type, this.#options.style, items).forEach((value, at) => {
      if (value) parts.push({ type: "literal", value });
      if (at < items.length) parts.push({ type: "element", value: items[at] });
    });
    return parts;
  }
}
