// `Intl.NumberFormat`: checks its options. number-parts.js writes the numbers.

import { tagsOf } from "./locale.js";
import { ChosenLocale } from "./lookup.js";
import { currencyOf, partsOf, textOf, unitFormsOf } from "./number-parts.js";
import { choice, code, defined, invalid, toOptions, unsupported, WIDTHS } from "./options.js";
import { NOTATIONS, readRounding } from "./rounding.js";
import { symbolsOf } from "./symbols.js";

/** @import { Options } from "./options.js" */
/** The checked arguments of a format. @typedef {ReturnType<typeof resolveNumberFormat>} Format */

const STYLES = ["decimal", "percent", "currency", "unit"];
const CURRENCY_DISPLAYS = ["symbol", "narrowSymbol", "code", "name"];
const CURRENCY_SIGNS = ["standard", "accounting"];
const SIGN_DISPLAYS = ["auto", "never", "always", "exceptZero", "negative"];
const GROUPINGS = ["min2", "auto", "always", "true", "false"];
const UNITS =
  `acre bit byte celsius centimeter day degree fahrenheit fluid-ounce foot gallon gigabit gigabyte gram hectare
  hour inch kilobit kilobyte kilogram kilometer liter megabit megabyte meter microsecond mile mile-scandinavian
  milliliter millimeter millisecond minute month nanosecond ounce percent petabyte pound second stone terabit terabyte
  week yard year`.split(/\s+/);

export class NumberFormat {
  #format;
  /** @type {(value: unknown) => string} */
  #toText;

  /** @param {unknown} locales @param {unknown} options */
  constructor(locales = undefined, options = undefined) {
    this.#format = resolveNumberFormat(locales, options);
    this.#toText = (value) => textOf(partsOf(this.#format, value));
  }

  get format() {
    return this.#toText;
  }

  /** @param {unknown} value */
  formatToParts(value) {
    return partsOf(this.#format, value);
  }

  resolvedOptions() {
    const { locale, symbols, styling, rounding, useGrouping, notation, compactDisplay, signDisplay } = this.#format;
    const display = { useGrouping, notation, compactDisplay, signDisplay };
    const first = { locale: locale.tag, numberingSystem: symbols.system };
    return defined({ ...first, ...styling, ...rounding.limits, ...display, ...rounding.manner });
  }
}

/** Implements `toLocaleString`. @type {(value: number | bigint, locales: unknown, options: unknown) => string} */
export const formatNumber = (value, locales, options) => textOf(partsOf(resolveNumberFormat(locales, options), value));

/** @param {unknown} locales @param {unknown} given */
export function resolveNumberFormat(locales, given) {
  const tags = tagsOf(locales);
  const options = toOptions(given);
  const locale = new ChosenLocale(tags, options);
  const { source } = locale;
  const symbols = symbolsOf(locale, code(options, "numberingSystem"));
  const styling = readStyling(options);
  const currency =
    styling.style === "currency" ? currencyOf(`${source} ${styling.currency} ${styling.currencyDisplay}`) : undefined;
  const notation = choice(options, "notation", NOTATIONS) ?? "standard";
  const digits = styling.style === "percent" ? 0 : notation === "standard" ? currency?.digits : undefined;
  const rounding = readRounding(options, notation, digits ?? 0, digits ?? 3);
  const compactDisplay = readCompactDisplay(options, notation);
  const useGrouping = readGrouping(options) ?? (compactDisplay ? "min2" : "auto");
  const signDisplay = choice(options, "signDisplay", SIGN_DISPLAYS) ?? "auto";
  if (currency && styling.currencyDisplay === "name")
    unsupported('the option currencyDisplay: "name"', 'Use "code" or "symbol"');
  const unitForms =
    styling.style === "unit" ? unitFormsOf(`${source} ${styling.unitDisplay} ${styling.unit}`) : undefined;
  return {
    locale,
    source,
    symbols,
    styling,
    currency,
    unitForms,
    notation,
    rounding,
    compactDisplay,
    useGrouping,
    signDisplay,
  };
}

/**
 * Returns `style`, and the options that belong to it.
 * @type {(options: Options) => Record<string, string | undefined>}
 */
function readStyling(options) {
  const style = choice(options, "style", STYLES) ?? "decimal";
  const currency = code(options, "currency", /^[a-z]{3}$/i)?.toUpperCase();
  if (style === "currency" && !currency) throw new TypeError('style: "currency" needs the option currency');
  const currencyDisplay = choice(options, "currencyDisplay", CURRENCY_DISPLAYS) ?? "symbol";
  const currencySign = choice(options, "currencySign", CURRENCY_SIGNS) ?? "standard";
  const given = options.unit;
  const unit = given === undefined ? undefined : `${given}`;
  if (style === "unit" && unit === undefined) throw new TypeError('style: "unit" needs the option unit');
  if (unit?.split("-per-").some((name, at) => at > 1 || !UNITS.includes(name))) invalid("unit", unit, "a unit");
  const unitDisplay = choice(options, "unitDisplay", WIDTHS) ?? "short";
  if (style === "currency") return { style, currency, currencyDisplay, currencySign };
  return style === "unit" ? { style, unit, unitDisplay } : { style };
}

/** @type {(options: Options, notation: string) => string | undefined} */
export function readCompactDisplay(options, notation) {
  const display = choice(options, "compactDisplay", ["short", "long"]) ?? "short";
  return notation === "compact" ? display : undefined;
}

/** @type {(options: Options) => string | false | undefined} */
function readGrouping({ useGrouping }) {
  if (useGrouping === undefined) return undefined;
  if (useGrouping === true || !useGrouping) return useGrouping ? "always" : false;
  const grouping = choice({ useGrouping }, "useGrouping", GROUPINGS);
  return grouping === "true" || grouping === "false" ? undefined : grouping;
}
