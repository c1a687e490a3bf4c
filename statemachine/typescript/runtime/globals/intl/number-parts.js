// Writes a number as the parts of `formatToParts()`.
//
// The digits get their separators, and are then put into templates from the inside out: that of a compact number
// ("#M"), that of the sign with a currency or percent ("±¤#"), and that of a unit ("# km").

import { icu, remembering } from "./icu.js";
import { unsupported } from "./options.js";
import { toDecimal, toDigits } from "./rounding.js";

/** @import { Format } from "./number-format.js" */
/** @typedef {{ type: string, value: string }} Part */

/** The sign of a negative number, of -0, of 0 and of a positive number. @type {Record<string, string>} */
const SIGNS = { auto: "--  ", always: "--++", exceptZero: "-  +", negative: "-   ", never: "    " };
/** The order of plural forms in the texts of a locale. The form for exactly 1 follows. */
const CATEGORIES = ["other", "one", "few", "many", "two", "zero"];

/** @type {(parts: Part[]) => string} */
export function textOf(parts) {
  let text = "";
  for (let at = 0; at < parts.length; at++) text += parts[at].value;
  return text;
}

export const currencyOf = remembering((key) => {
  const [source, code, display] = key.split(" ");
  /** @type {(suffix: string) => string} */
  const text = (suffix) => icu.text(source, "currencies", code + suffix);
  const isCode = display === "code" || icu.text(source, "numbers", "codes").includes(code);
  const symbol = (display === "narrowSymbol" && text("n")) || (!isCode && text("")) || code;
  const template = icu.text(source, "numbers", `pattern ${code}`);
  return { symbol, digits: Number(text("d") || 2), separators: text("s").split("|"), template };
});

export const unitFormsOf = remembering((key) => {
  const [source, width, unit] = key.split(" ");
  return (icu.text(source, "units", `${width}-${unit}`) || unsupported(`the unit "${unit}" in ${source}`)).split("|");
});

/** @type {(source: string, forms: string[], digits: string | undefined, exponent?: number) => string} */
export const pluralForm = (source, forms, digits, exponent = 0) =>
  (digits === "1" && !exponent && forms[CATEGORIES.length]) ||
  (digits && forms[CATEGORIES.indexOf(icu.plural(source, "cardinal", digits, exponent))]) ||
  forms[0];

/** @type {(format: Format, value: unknown) => Part[]} */
export function partsOf(format, value) {
  const { source, symbols, unitForms } = format;
  const number = toDecimal(value);
  const isFinite = number !== "NaN" && !number.endsWith("Infinity");
  const rounded = isFinite ? toDigits(format, number, format.styling.style === "percent" ? 2 : 0) : undefined;
  let parts;
  if (rounded) {
    parts = digitParts(format, rounded.digits);
    if (rounded.forms) parts = fill(`compact|${pluralForm(source, rounded.forms, rounded.digits)}`, parts);
    if (format.notation !== "standard" && format.notation !== "compact") addExponent(format, parts, rounded.exponent);
  } else {
    parts = [number === "NaN" ? { type: "nan", value: symbols.list("rare")[0] } : { type: "infinity", value: "∞" }];
  }
  const isZero = rounded ? Number(rounded.digits) === 0 : number === "NaN";
  parts = withSign(format, parts, SIGNS[format.signDisplay][number[0] === "-" ? Number(isZero) : 3 - Number(isZero)]);
  return unitForms ? fill(`unit|${pluralForm(source, unitForms, rounded?.digits, rounded?.exponent)}`, parts) : parts;
}

/** @type {(format: Format, digits: string) => Part[]} */
export function digitParts({ symbols, currency, rounding, useGrouping }, digits) {
  const { localize, lastGroupSize, groupSize } = symbols;
  const halves = digits.split(".");
  const integer = halves[0].padStart(rounding.limits.minimumIntegerDigits, "0");
  const firstMin = useGrouping === "always" ? 1 : useGrouping === "min2" ? 2 : symbols.firstGroupSizeMin;
  const lastStart = integer.length - lastGroupSize;
  const parts = [];
  let start = 0;
  if (useGrouping && lastGroupSize && lastStart >= firstMin) {
    const value = (currency && (currency.separators[1] || symbols.list("rare")[3])) || symbols.group;
    for (let end = lastStart % groupSize || groupSize; end <= lastStart; start = end, end += groupSize) {
      parts.push({ type: "integer", value: localize(integer.slice(start, end)) }, { type: "group", value });
    }
  }
  parts.push({ type: "integer", value: localize(integer.slice(start)) });
  if (halves.length > 1) {
    const value = (currency && (currency.separators[0] || symbols.list("rare")[2])) || symbols.decimal;
    parts.push({ type: "decimal", value }, { type: "fraction", value: localize(halves[1]) });
  }
  return parts;
}

/** @type {(format: Format, parts: Part[], exponent: number) => void} */
function addExponent({ symbols }, parts, exponent) {
  parts.push({ type: "exponentSeparator", value: symbols.list("rare")[1] });
  if (exponent < 0) parts.push(...fill(`exponentMinusSign|${symbols.minus}`, []));
  parts.push({ type: "exponentInteger", value: symbols.localize(`${Math.abs(exponent)}`) });
}

/**
 * Adds the sign, which is "-", "+" or " ", and the currency or percent.
 * @type {(format: Format, parts: Part[], sign: string) => Part[]}
 */
function withSign({ symbols, currency, styling, compactDisplay }, parts, sign) {
  if (sign === " " && !currency && styling.style !== "percent") return parts;
  let templates = styling.style === "percent" ? symbols.list("percent") : ["#", "±#"];
  if (currency?.template) templates = [currency.template, `±${currency.template}`];
  else if (currency) templates = symbols.list((!compactDisplay && styling.currencySign) || "standard");
  let template = templates[sign === " " ? 0 : 1];
  if (sign === "+" && !template.includes("±")) template = `±${templates[0]}`;
  const signs = sign === "-" ? `minusSign|${symbols.minus}` : `plusSign|${symbols.plus}`;
  const kind = currency ? "literal" : "percentSign";
  return fill(`${kind}|${template}|${signs}|${currency?.symbol ?? ""}|${parts[0].type}`, parts);
}

/**
 * Puts `inner` into a template. `key` has these items, of which the first two suffice without `±` and `¤`: the type of
 * the template's words, the template, the type and the text of the sign, the currency, and the type of `inner[0]`.
 * @type {(key: string, inner: Part[]) => Part[]}
 */
export function fill(key, inner) {
  const template = parseTemplate(key);
  const parts = [];
  for (let at = 0; at < template.length; at++) {
    const { type, value } = template[at];
    if (type) parts.push({ type, value });
    else parts.push(...inner);
  }
  return parts;
}

/** Returns the parts of a template. That for the number has no type. */
const parseTemplate = remembering((key) => {
  let [wordType, template, signType, sign, symbol, innerType] = key.split("|");
  // Letters don't touch the digits: "$1", but "CHF 1".
  if (innerType === "integer" && /[^\p{S}\p{Z}]$/u.test(symbol)) template = template.replace("¤#", "¤\u00a0#");
  if (innerType === "integer" && /^[^\p{S}\p{Z}]/u.test(symbol)) template = template.replace("#¤", "#\u00a0¤");
  /** @type {Part[]} */
  const parts = [];
  /** @type {(type: string, value: string) => void} */
  const add = (type, value) => {
    if (type === "literal" && parts.at(-1)?.type === type) parts[parts.length - 1].value += value;
    else if (value) parts.push({ type, value });
  };
  for (const token of template.match(/[#±¤]|[^#±¤]+/g) ?? []) {
    const [type, text] = token === "±" ? [signType, sign] : token === "¤" ? ["currency", symbol] : [wordType, token];
    // Spaces, and marks for the direction of writing, are no part of a word.
    const [, before, word, after] = /^([\s\u061c\u200e\u200f]*)(.*?)([\s\u061c\u200e\u200f]*)$/.exec(text) ?? [];
    add("literal", before);
    // A second "#" is the narrow symbol of the unit pound, as in 5#.
    add(token === "#" && parts.every((part) => part.type) ? "" : type, word);
    add("literal", after);
  }
  return parts;
});
