// The formats with which packages write durations: plain numbers, "2 hours", "in 2 hours", and lists of those.

import { choice, findLocale, unsupported } from "./locale.js";

/** @import { Options } from "./locale.js" */

const WIDTHS = ["long", "short", "narrow"];

/** The options of `NumberFormat` that support only their default, or nothing. */
const FIXED = Object.entries({
  notation: ["standard"],
  roundingMode: ["halfExpand"],
  roundingPriority: ["auto"],
  roundingIncrement: ["1"],
  trailingZeroDisplay: ["auto"],
  minimumSignificantDigits: [],
  maximumSignificantDigits: [],
});

/** The sign of a negative number, of -0, of 0 and of a positive number. @type {Record<string, string>} */
const SIGNS = { auto: "--  ", always: "--++", exceptZero: "-  +", negative: "-   ", never: "    " };

export class NumberFormat {
  #toText;

  /** @param {unknown} [locales] @param {Options} [options] */
  constructor(locales, options = {}) {
    const { symbols, units } = findLocale(locales, options).table;
    for (const [name, values] of FIXED) choice(options, name, values);
    const { style = "decimal", unit } = options;
    if (style !== "decimal" && style !== "unit") unsupported(`the option style: "${style}"`);
    const forms = style === "unit" ? units[`${choice(options, "unitDisplay", WIDTHS) ?? "short"} ${unit}`] : "#|#";
    const [singular, plural] = forms?.split("|") ?? unsupported(`the unit "${unit}"`);
    const signs = SIGNS[choice(options, "signDisplay", Object.keys(SIGNS)) ?? "auto"];
    const hasGroups = options.useGrouping !== false;
    if (hasGroups) choice(options, "useGrouping", ["true", "auto", "always"]);
    const integerMin = count(options, "minimumIntegerDigits", 1, 21) ?? 1;
    const fractionMin = count(options, "minimumFractionDigits", 0, 20) ?? 0;
    const fractionMax = count(options, "maximumFractionDigits", fractionMin, 20) ?? Math.max(fractionMin, 3);

    this.#toText = (/** @type {unknown} */ value) => {
      const number = Number(value);
      let text = Number.isNaN(number) ? "NaN" : "∞";
      let [isZero, isOne] = [Number.isNaN(number), false];
      const digits = round(`${Object(value).valueOf()}`.trim(), fractionMax) ?? round(`${number}`, fractionMax);
      if (digits) {
        const padded = digits.padStart(integerMin + fractionMax, "0");
        const integer = padded.slice(0, padded.length - fractionMax);
        const fraction = padded.slice(integer.length).replace(/0+$/, "").padEnd(fractionMin, "0");
        text = hasGroups ? integer.replace(/\B(?=(\d{3})+$)/g, symbols.group) : integer;
        if (fraction) text += symbols.decimal + fraction;
        [isZero, isOne] = [digits === "0", Number(integer) === 1 && !fraction];
      }
      const sign = signs[isNegative(number) ? Number(isZero) : 3 - Number(isZero)];
      return (isOne ? singular : plural).replace("#", (sign === "-" ? symbols.minus : sign.trim()) + text);
    };
  }

  get format() {
    return this.#toText;
  }
}

/** @type {(number: number) => boolean} */
const isNegative = (number) => number < 0 || Object.is(number, -0);

/** @type {(options: Options, name: string, min: number, max: number) => number | undefined} */
function count(options, name, min, max) {
  if (options[name] === undefined) return undefined;
  const value = Number(options[name]);
  if (value >= min && value <= max) return Math.floor(value);
  throw new RangeError(`${name} value is out of range.`);
}

/**
 * Returns the digits of a decimal number up to `places` after the point. Unlike `toFixed`, it rounds 1.005 up.
 * @type {(text: string, places: number) => string | undefined}
 */
function round(text, places) {
  const [, integer, fraction = "", exponent = 0] = /^[-+]?(\d*)(?:\.(\d*))?(?:e([-+]?\d{1,3}))?$/i.exec(text) ?? [];
  if (!integer && !fraction) return undefined;
  const length = Math.max(integer.length + Number(exponent) + places + 1, 0);
  return `${(BigInt((integer + fraction).padEnd(length, "0").slice(0, length)) + 5n) / 10n}`;
}

export class RelativeTimeFormat {
  #phrases;
  #width;
  #hasWords;
  #numbers;

  /** @param {unknown} [locales] @param {Options} [options] */
  constructor(locales, options = {}) {
    this.#phrases = findLocale(locales, options).table.relative;
    this.#width = choice(options, "style", WIDTHS) ?? "long";
    this.#hasWords = choice(options, "numeric", ["always", "auto"]) === "auto";
    this.#numbers = new NumberFormat(locales);
  }

  /** @param {number} value @param {string} unit */
  format(value, unit) {
    const forms = this.#phrases[`${this.#width} ${unit}`.replace(/s$/, "")]?.split("|");
    if (!forms || !Number.isFinite(+value)) throw new RangeError(`${value} ${unit} is no relative time`);
    // Node.js has words such as "yesterday" also for values that are whole when they are rounded to hundredths.
    const rounded = (Math.sign(value) * Math.round(Math.abs(value) * 100)) / 100;
    const word = this.#hasWords && Math.abs(rounded) <= 2 && forms[6 + rounded];
    const text = this.#numbers.format(Math.abs(value));
    return word || forms[(isNegative(+value) ? 0 : 2) + Number(text !== "1")].replace("#", text);
  }
}

export class ListFormat {
  #separators;

  /** @param {unknown} [locales] @param {Options} [options] */
  constructor(locales, options = {}) {
    const { lists } = findLocale(locales, options).table;
    const type = choice(options, "type", ["conjunction", "disjunction", "unit"]) ?? "conjunction";
    this.#separators = lists[`${choice(options, "style", WIDTHS) ?? "long"} ${type}`].split("|");
  }

  /** @param {Iterable<unknown>} list */
  format(list = []) {
    const items = [...list];
    if (items.some((item) => typeof item !== "string")) throw new TypeError("ListFormat formats only strings");
    const [pair, inner, last] = this.#separators;
    return items.length < 3 ? items.join(pair) : items.slice(0, -1).join(inner) + last + items.at(-1);
  }
}
