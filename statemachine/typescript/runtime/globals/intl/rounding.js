// Decides which digits of a number are shown, for `NumberFormat` and `PluralRules`.
//
// Numbers are decimal texts here, so bigints and strings keep all digits, and 1.005 is rounded to 1.01 as in browsers.

import { icu, remembering } from "./icu.js";
import { choice, count, invalid, unsupported } from "./options.js";

/** @import { Options } from "./options.js" */
/** @typedef {ReturnType<typeof readRounding>} Rounding */

export const NOTATIONS = ["standard", "scientific", "engineering", "compact"];
const MODES = "ceil floor expand trunc halfCeil halfFloor halfExpand halfTrunc halfEven".split(" ");
const INCREMENTS = [1, 2, 5, 10, 20, 25, 50, 100, 200, 250, 500, 1000, 2000, 2500, 5000];
const PRIORITIES = ["auto", "morePrecision", "lessPrecision"];
const ZERO_DISPLAYS = ["auto", "stripIfInteger"];
/** ICU4X counts digits in 16 bits. */
const DIGITS_MAX = 30_000;
/** No language has a word for a larger power of ten. */
const COMPACT_MAGNITUDE_MAX = 20;

/**
 * Reads the options about digits. Returns them in the two groups in which `resolvedOptions()` has them.
 * @param {Options} options
 * @param {string} notation
 * @param {number} defaultMin The default of `minimumFractionDigits`.
 * @param {number} defaultMax The default of `maximumFractionDigits`.
 */
export function readRounding(options, notation, defaultMin, defaultMax) {
  const minimumIntegerDigits = count(options.minimumIntegerDigits, "minimumIntegerDigits", 1, 21) ?? 1;
  const { minimumFractionDigits: fractionMin, maximumFractionDigits: fractionMax } = options;
  const { minimumSignificantDigits: significantMin, maximumSignificantDigits: significantMax } = options;
  const roundingIncrement = count(options.roundingIncrement, "roundingIncrement", 1, 5000) ?? 1;
  if (!INCREMENTS.includes(roundingIncrement)) invalid("roundingIncrement", roundingIncrement, `one of ${INCREMENTS}`);
  const roundingMode = choice(options, "roundingMode", MODES) ?? "halfExpand";
  let roundingPriority = choice(options, "roundingPriority", PRIORITIES) ?? "auto";
  const trailingZeroDisplay = choice(options, "trailingZeroDisplay", ZERO_DISPLAYS) ?? "auto";

  let minimumFractionDigits, maximumFractionDigits, minimumSignificantDigits, maximumSignificantDigits;
  const needsBoth = roundingPriority !== "auto";
  if (needsBoth || significantMin !== undefined || significantMax !== undefined) {
    minimumSignificantDigits = count(significantMin, "minimumSignificantDigits", 1, 21) ?? 1;
    maximumSignificantDigits = count(significantMax, "maximumSignificantDigits", minimumSignificantDigits, 21) ?? 21;
  } else if (notation === "compact" && fractionMin === undefined && fractionMax === undefined) {
    [minimumFractionDigits, maximumFractionDigits, minimumSignificantDigits, maximumSignificantDigits] = [0, 0, 1, 2];
    roundingPriority = "morePrecision";
  }
  if (needsBoth || !maximumSignificantDigits) {
    const min = count(fractionMin, "minimumFractionDigits", 0, 100);
    const max = count(fractionMax, "maximumFractionDigits", min ?? 0, 100);
    minimumFractionDigits = min ?? Math.min(defaultMin, max ?? defaultMin);
    maximumFractionDigits = max ?? Math.max(roundingIncrement > 1 ? defaultMin : defaultMax, minimumFractionDigits);
  }
  if (roundingIncrement > 1 && maximumSignificantDigits) throw new TypeError("roundingIncrement needs fraction digits");
  if (roundingIncrement > 1 && minimumFractionDigits !== maximumFractionDigits) {
    invalid("maximumFractionDigits", maximumFractionDigits, "minimumFractionDigits if there is a roundingIncrement");
  }
  return {
    limits: {
      minimumIntegerDigits,
      minimumFractionDigits,
      maximumFractionDigits,
      minimumSignificantDigits,
      maximumSignificantDigits,
    },
    manner: { roundingIncrement, roundingMode, roundingPriority, trailingZeroDisplay },
  };
}

/** Returns a text such as "-1.5e+21", "NaN" or "Infinity". @type {(value: unknown) => string} */
export function toDecimal(value) {
  if (typeof value === "number") return Object.is(value, -0) ? "-0" : `${value}`;
  if (Object(value) === value) value = toPrimitive(Object(value));
  const number = Number(value);
  const isExact = typeof value === "bigint" || (typeof value === "string" && number !== 0 && Number.isFinite(number));
  if (!isExact) return toDecimal(number);
  const text = `${value}`.trim().toLowerCase();
  if (text.length > DIGITS_MAX) unsupported(`numbers of more than ${DIGITS_MAX} digits`);
  return /^0[box]/.test(text) ? `${BigInt(text)}` : text.replace(/(?<!\d)\./, "0.").replace(/^\+|\.(?!\d)/g, "");
}

const convertOrdinarily = Date.prototype[Symbol.toPrimitive];

/** @type {(object: object) => unknown} */
function toPrimitive(object) {
  const value = (Reflect.get(object, Symbol.toPrimitive) ?? convertOrdinarily).call(object, "number");
  if (Object(value) === value) throw new TypeError("the object can't be converted to a number");
  return value;
}

/**
 * Returns the power of ten of the first digit, and undefined for zero.
 * @type {(number: string) => number | undefined}
 */
function magnitudeOf(number) {
  const [digits, exponent = 0] = number.split("e");
  const [first, point] = [digits.search(/[1-9]/), `${digits}.`.indexOf(".")];
  return first < 0 ? undefined : point - first - Number(first < point) + Number(exponent);
}

/**
 * Returns the digits of `number` × 10^`shift`.
 * @type {(rounding: Rounding, number: string, shift: number) => string}
 */
function round({ limits, manner }, number, shift) {
  const { maximumFractionDigits: fractionMax, maximumSignificantDigits: significantMax } = limits;
  let fractionMin = limits.minimumFractionDigits ?? 0;
  let digits;
  if (significantMax) {
    const position = (magnitudeOf(number) ?? 0) + shift + 1 - significantMax;
    const rounded = icu.round(number, shift, position, manner.roundingMode, 1);
    const integerDigits = (magnitudeOf(rounded) ?? 0) + 1;
    const wantsMore = manner.roundingPriority === "morePrecision";
    if (fractionMax === undefined || wantsMore === significantMax - integerDigits >= fractionMax) {
      digits = rounded;
      fractionMin = (limits.minimumSignificantDigits ?? 1) - integerDigits;
    }
  }
  digits ??= icu.round(number, shift, -(fractionMax ?? 0), manner.roundingMode, manner.roundingIncrement);
  const point = digits.indexOf(".");
  if (point >= 0) return digits.padEnd(point + 1 + fractionMin, "0");
  return fractionMin > 0 && manner.trailingZeroDisplay === "auto" ? `${digits}.${"0".repeat(fractionMin)}` : digits;
}

/** @typedef {{ exponent: number, forms?: string[] }} Scale `forms` are templates such as "#M". */

/** @type {(key: string) => Scale} */
const compactScale = remembering((key) => {
  const [source, width, largest] = key.split(" ");
  for (let magnitude = Math.min(Number(largest), COMPACT_MAGNITUDE_MAX); magnitude >= 3; magnitude--) {
    const [exponent, ...forms] = icu.text(source, "compact", `${width} ${magnitude}`).split("|");
    if (exponent) return { exponent: Number(exponent), forms };
  }
  return { exponent: 0 };
});

/**
 * Rounds `number` × 10^`shift`. In compact notation, 1234567 has the digits "1.2" and the exponent 6.
 * @param {{ source: string, notation: string, compactDisplay?: string, rounding: Rounding }} format
 * @param {string} number A finite result of `toDecimal`.
 * @returns {Scale & { digits: string }}
 */
export function toDigits({ source, notation, compactDisplay, rounding }, number, shift = 0) {
  const first = notation === "standard" ? undefined : magnitudeOf(number);
  if (first === undefined) return { digits: round(rounding, number, shift), exponent: 0, forms: undefined };
  /** @param {number} magnitude */
  const scaled = (magnitude) => {
    const exponent = notation === "scientific" ? magnitude : 3 * Math.floor(magnitude / 3);
    const scale = notation === "compact" ? compactScale(`${source} ${compactDisplay} ${magnitude}`) : { exponent };
    return { ...scale, digits: round(rounding, number, shift - scale.exponent) };
  };
  const result = scaled(first + shift);
  // The rounding may carry: 999,999 is 1M, and not 1000K.
  const hasCarried = (magnitudeOf(result.digits) ?? -Infinity) + result.exponent > first + shift;
  return hasCarried ? scaled(first + shift + 1) : result;
}
