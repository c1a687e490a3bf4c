// `Intl.DateTimeFormat`, and `toLocaleString` of dates. The options choose a pattern (patterns.js), whose fields are
// then filled with the time in a zone (zone.js).

import { native } from "../../native.js";
import { choice, findLocale, unsupported } from "./locale.js";
import { CHOICES, FIELDS, FIRST_CODE, positionOf, VALUES } from "./patterns.js";
import { findZone, nameOf } from "./zone.js";

/** @import { LocaleTable, Options } from "./locale.js" */
/** @import { Ranks } from "./patterns.js" */

/**
 * The checked arguments of a format.
 * @typedef {object} Format
 * @property {string} tag
 * @property {LocaleTable} table
 * @property {string} zone
 * @property {string} hourCycle
 * @property {Ranks} ranks
 * @property {string[]} pattern Literal text at even positions, and fields at odd ones.
 */

const OPTIONS = Object.keys(VALUES).filter((name) => name !== "hourCycle");
const HOUR_CYCLES = ["h11", "h12", "h23", "h24"];
const DISTANCE_MS_MAX = 8.64e15;
/** After 400 years, the calendar repeats itself, with its weekdays. */
const CYCLE_MS = 146_097 * 86_400_000;
const { getTime } = Date.prototype;

export class DateTimeFormat {
  #format;
  /** @type {(date?: number | Date) => string} */
  #toText = (date) => toText(this.#format, timeOf(date));

  /** @param {unknown} [locales] @param {Options} [options] */
  constructor(locales, options) {
    this.#format = resolve("Intl", locales, options);
  }

  get format() {
    return this.#toText;
  }

  /** @param {number | Date} [date] */
  formatToParts(date) {
    const { pattern } = this.#format;
    const values = fill(this.#format, timeOf(date));
    const parts = [];
    for (let at = 0; at < values.length; at++) {
      const letter = pattern[at][0];
      const type = at % 2 === 0 ? "literal" : letter === "S" ? "fractionalSecond" : FIELDS[letter];
      if (values[at]) parts.push({ type, value: values[at] });
    }
    return parts;
  }

  resolvedOptions() {
    const { tag, zone, hourCycle, ranks } = this.#format;
    const timeZone = zone === "Greenwich" ? "UTC" : zone;
    /** @type {Options} */
    const options = { locale: tag, calendar: "gregory", numberingSystem: "latn", timeZone };
    if (ranks.hour || ranks.timeStyle) Object.assign(options, { hourCycle, hour12: hourCycle.startsWith("h1") });
    const used = ranks.dateStyle || ranks.timeStyle ? ranks : ranksInPattern(this.#format);
    for (const name of OPTIONS) {
      const value = used[name] && VALUES[name][used[name] - 1];
      if (value) options[name] = name === "fractionalSecondDigits" ? Number(value) : value;
    }
    return options;
  }
}

/**
 * Implements `toLocale${kind}String`.
 * @type {(kind: "" | "Date" | "Time", date: Date, locales: unknown, options?: Options) => string}
 */
export function formatDate(kind, date, locales, options) {
  const ms = getTime.call(date);
  return Number.isNaN(ms) ? "Invalid Date" : toText(resolve(kind, locales, options), ms);
}

/** @type {(date?: number | Date) => number} */
function timeOf(date = Date.now()) {
  const ms = Math.trunc(+date);
  if (Math.abs(ms) <= DISTANCE_MS_MAX) return ms;
  throw new RangeError("Invalid time value");
}

/** @type {(kind: "Intl" | "" | "Date" | "Time", locales: unknown, options?: Options) => Format} */
function resolve(kind, locales, options = {}) {
  const { tag, table } = findLocale(locales, options);
  choice(options, "calendar", ["gregory"]);
  choice(options, "formatMatcher", ["best fit", "basic"]);
  let hourCycle = choice(options, "hourCycle", HOUR_CYCLES) ?? table.hourCycle;
  if (options.hour12 !== undefined) {
    // As in Node.js 20, the hours still count from where those of the locale do: midnight is 24:00 in en-US.
    hourCycle = (table.hourCycle === "h12" ? ["h24", "h12"] : ["h23", "h11"])[options.hour12 ? 1 : 0];
  }
  const zone = options.timeZone === undefined ? "UTC" : findZone(`${options.timeZone}`);
  const ranks = ranksOf(kind, options);
  ranks.hourCycle = VALUES.hourCycle.indexOf(hourCycle) + 1;
  if (ranks.fractionalSecondDigits) ranks.hasFraction = 1;
  const pattern = patternOf(table, ranks);
  if (!pattern) {
    const names = OPTIONS.filter((name) => ranks[name]).join(", ");
    unsupported(`a format with just ${names} in ${tag}`, "Ask for more fields, and pick from formatToParts()");
  }
  return { tag, table, zone, hourCycle, ranks, pattern: pattern.split("|") };
}

/**
 * Reads the options that ask for fields, and adds the default fields.
 * @type {(kind: string, options: Options) => Ranks}
 */
function ranksOf(kind, options) {
  /** @type {Ranks} */
  const ranks = {};
  for (const name of OPTIONS) {
    if (options[name] !== undefined) ranks[name] = VALUES[name].indexOf(choice(options, name, VALUES[name]) ?? "") + 1;
  }
  if (ranks.dateStyle || ranks.timeStyle) {
    const [first] = Object.keys(ranks);
    if (!first.endsWith("Style")) throw new TypeError(`the option ${first} can't be used with dateStyle or timeStyle`);
    const excluded = kind === "Date" ? "timeStyle" : kind === "Time" ? "dateStyle" : "";
    if (ranks[excluded]) throw new TypeError(`toLocale${kind}String() has no option ${excluded}`);
    return ranks;
  }
  const hasDate = kind !== "Time" && (ranks.weekday || hasDay(ranks));
  if (hasDate || (kind !== "Date" && hasTime(ranks))) return ranks;
  if (kind !== "Time") ranks.year = ranks.month = ranks.day = 1;
  if (kind === "Time" || kind === "") ranks.hour = ranks.minute = ranks.second = 1;
  return ranks;
}

/** @type {(ranks: Ranks) => unknown} */
const hasDay = (ranks) => ranks.year || ranks.month || ranks.day;
/** @type {(ranks: Ranks) => unknown} */
const hasTime = (ranks) => ranks.hour || ranks.minute || ranks.second || ranks.fractionalSecondDigits;

/** Returns the empty string if the combination isn't supported. @type {(table: LocaleTable, ranks: Ranks) => string} */
function patternOf({ patterns, choices }, ranks) {
  /** @type {(kind: keyof typeof CHOICES, ranks: Ranks) => string} */
  const find = (kind, ranks) => patterns[choices[kind].charCodeAt(positionOf(CHOICES[kind], ranks)) - FIRST_CODE];
  if (ranks.dateStyle || ranks.timeStyle) return find("style", ranks);
  if (!hasDay(ranks) && !ranks.era) return find("time", ranks);
  const date = find("date", ranks);
  if (!hasTime(ranks) && !ranks.timeZoneName) return date;
  const time = hasTime(ranks) ? find("time", ranks.weekday ? { ...ranks, weekday: 0 } : ranks) : "|z|";
  return date && time && date + find("glue", ranks) + time;
}

/** @type {(format: Format) => Ranks} */
function ranksInPattern({ pattern, ranks, hourCycle }) {
  /** @type {Ranks} */
  const used = {};
  for (let at = 1; at < pattern.length; at += 2) used[FIELDS[pattern[at][0]]] = widthOf(pattern[at], ranks) + 1;
  // Node.js also takes letters of the words "um", "Uhr" and "kl." for fields.
  const words = pattern.filter((_, at) => at % 2 === 0).join();
  if (words.includes("m")) used.minute ??= 1;
  if (words.includes("h") && (hourCycle === "h11" || hourCycle === "h24")) used.hour = 1;
  if (words.includes("k") && (hourCycle === "h11" || !used.hour)) used.hour = 1;
  return used;
}

/** Returns the position of a field's width in `VALUES`. @type {(field: string, ranks: Ranks) => number} */
const widthOf = (field, ranks) => (field.length > 1 ? field.charCodeAt(1) - 48 : ranks[FIELDS[field]] - 1);

/** Node.js has the narrow space before "PM" only in the parts. @type {(format: Format, ms: number) => string} */
const toText = (format, ms) => fill(format, ms).join("").replaceAll("\u202f", " ");

/** Returns the pattern with the values of its fields. @type {(format: Format, ms: number) => string[]} */
function fill({ table, zone, hourCycle, ranks, pattern }, ms) {
  const offsetSeconds = native.zoneOffset(zone, ms);
  // Without whole cycles, the local time is a valid date even at the ends of the range.
  const cycles = Math.trunc(ms / CYCLE_MS);
  const local = new Date(ms - cycles * CYCLE_MS + offsetSeconds * 1000);
  const year = local.getUTCFullYear() + cycles * 400;
  const values = pattern.slice();
  for (let at = 1; at < pattern.length; at += 2) {
    const letter = pattern[at][0];
    const width = widthOf(pattern[at], ranks);
    if (letter === "z") {
      values[at] = nameOf(zone, ms, offsetSeconds, VALUES.timeZoneName[width], table);
    } else if (letter === "S") {
      values[at] = `${1000 + local.getUTCMilliseconds()}`.slice(1, width + 2);
    } else {
      const number = numberOf(FIELDS[letter], local, year, hourCycle);
      const names = table.names[letter + width];
      values[at] = names ? names.split("|")[number - 1] : width ? `${100 + (number % 100)}`.slice(1) : `${number}`;
    }
  }
  return values;
}

/** Fields with names count from 1. @type {(name: string, local: Date, year: number, hourCycle: string) => number} */
function numberOf(name, local, year, hourCycle) {
  if (name === "year") return year > 0 ? year : 1 - year;
  if (name === "month") return local.getUTCMonth() + 1;
  if (name === "day") return local.getUTCDate();
  if (name === "minute") return local.getUTCMinutes();
  if (name === "second") return local.getUTCSeconds();
  if (name === "weekday") return local.getUTCDay() + 1;
  if (name === "era") return year > 0 ? 2 : 1;
  const hour = local.getUTCHours();
  if (name === "dayPeriod") return hour < 12 ? 1 : 2;
  if (hourCycle === "h12") return hour % 12 || 12;
  return hourCycle === "h11" ? hour % 12 : hourCycle === "h24" ? hour || 24 : hour;
}
