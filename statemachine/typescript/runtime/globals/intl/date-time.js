// `Intl.DateTimeFormat`, and `toLocaleString` of dates. The options become a skeleton, which chooses a pattern
// (patterns.js). Its fields are then filled with the time in a zone (date-parts.js).

import { layoutOf, valuesOf } from "./date-parts.js";
import { icu, remembering } from "./icu.js";
import { tagsOf } from "./locale.js";
import { ChosenLocale, DEFAULT } from "./lookup.js";
import { choice, code, count, defined, flag, HOUR_CYCLES, invalid, toOptions, unsupported } from "./options.js";
import { isNumeric, STYLES } from "./patterns.js";
import { fieldsOf, TYPES } from "./skeleton.js";
import { symbolsOf } from "./symbols.js";
import { findZone } from "./zone.js";

/** @import { Options } from "./options.js" */
/** The checked arguments of a format. @typedef {ReturnType<typeof resolve>} Format */
/**
 * "Intl" for the constructor, or else the middle of `toLocale…String`.
 * @typedef {"Intl" | "" | "Date" | "Time"} Kind
 */

/** The values of the options for fields, by the length of the field less one. */
const LENGTHS = ["numeric", "2-digit", "short", "long", "narrow"];
const [NUMBER, NAME] = [LENGTHS.slice(0, 2), LENGTHS.slice(2)];
/** @type {Record<string, string>} */
const ZONE_FIELDS = {
  short: "z",
  long: "zzzz",
  shortOffset: "O",
  longOffset: "OOOO",
  shortGeneric: "",
  longGeneric: "",
};
const ZONE_WIDTHS = Object.keys(ZONE_FIELDS);
const CALENDARS =
  `buddhist chinese coptic dangi ethioaa ethiopic gregory hebrew indian islamic islamic-civil islamic-rgsa
  islamic-tbla islamic-umalqura iso8601 japanese persian roc`.split(/\s+/);
const DISTANCE_MS_MAX = 8.64e15;
const {
  now,
  prototype: { getTime },
} = Date;

export class DateTimeFormat {
  #format;
  /** @type {(date?: number | Date) => string} */
  #toText;

  /** @param {unknown} locales @param {unknown} options */
  constructor(locales = undefined, options = undefined) {
    this.#format = resolve("Intl", locales, options);
    this.#toText = (date) => valuesOf(this.#format, timeOf(date)).join("");
  }

  get format() {
    return this.#toText;
  }

  /** @param {number | Date} [date] */
  formatToParts(date) {
    const { pattern } = this.#format.layout;
    const values = valuesOf(this.#format, timeOf(date));
    const parts = [];
    for (let at = 0; at < values.length; at++) {
      if (values[at]) parts.push({ type: at % 2 ? TYPES[pattern[at][0]] : "literal", value: values[at] });
    }
    return parts;
  }

  resolvedOptions() {
    const { locale, calendar, symbols, zone, hourCycle, layout, dateStyle, timeStyle } = this.#format;
    const fields = fieldsOf(layout.pattern);
    const clock = fields.hour ? { hourCycle, hour12: hourCycle.startsWith("h1") } : {};
    const first = { locale: locale.tag, calendar, numberingSystem: symbols.system, timeZone: zone.id, ...clock };
    if (dateStyle || timeStyle) return defined({ ...first, dateStyle, timeStyle });
    const widths = ["weekday", "era", "year", "month", "day", "dayPeriod", "hour", "minute", "second"].map((type) => {
      const field = fields[type];
      return [type, field && LENGTHS[isNumeric(field) ? Number(field.length === 2) : Math.max(field.length - 1, 2)]];
    });
    const fractionalSecondDigits = fields.fractionalSecond?.length;
    const timeZoneName = ZONE_WIDTHS.find((width) => ZONE_FIELDS[width] === fields.timeZoneName);
    return defined({ ...first, ...Object.fromEntries(widths), fractionalSecondDigits, timeZoneName });
  }
}

/**
 * Implements `toLocale${kind}String`.
 * @type {(kind: Kind, date: unknown, locales: unknown, options: unknown) => string}
 */
export function formatDate(kind, date, locales, options) {
  const ms = getTime.call(date);
  if (Number.isNaN(ms)) return "Invalid Date";
  const isPlain = options === undefined && (locales === undefined || typeof locales === "string");
  const format = isPlain ? PLAIN_FORMATS[kind](locales ?? DEFAULT.name) : resolve(kind, locales, options);
  return valuesOf(format, ms).join("");
}

/** For each kind, returns the format of a locale without options. */
const PLAIN_FORMATS = Object.fromEntries(
  /** @type {const} */ (["", "Date", "Time"]).map((kind) => [
    kind,
    remembering((tag) => resolve(kind, tag, undefined)),
  ]),
);

/** @type {(date?: number | Date) => number} */
function timeOf(date = now()) {
  const ms = +date;
  if (Math.abs(ms) <= DISTANCE_MS_MAX) return Math.trunc(ms);
  throw new RangeError("Invalid time value");
}

const defaultsOf = remembering((source) => {
  const [calendar, hourCycle, cycleOf12] = icu.text(source, "gregory", "defaults").split("|");
  return { calendar, hourCycle, cycleOf12 };
});

/** @param {Kind} kind @param {unknown} locales @param {unknown} given */
function resolve(kind, locales, given) {
  const tags = tagsOf(locales);
  const options = toOptions(given);
  const locale = new ChosenLocale(tags, options);
  const defaults = defaultsOf(locale.source);
  const calendar =
    locale.setting("ca", code(options, "calendar"), (name) => CALENDARS.includes(name)) ?? defaults.calendar;
  const symbols = symbolsOf(locale, code(options, "numberingSystem"));
  const hour12 = flag(options.hour12);
  let hourCycle = choice(options, "hourCycle", HOUR_CYCLES);
  if (hour12 !== undefined) hourCycle = hour12 ? defaults.cycleOf12 : "h23";
  else hourCycle = locale.setting("hc", hourCycle, (name) => HOUR_CYCLES.includes(name)) ?? defaults.hourCycle;
  const { timeZone = "UTC" } = options;
  const zone = findZone(`${timeZone}`);
  const hour = "KhHk"[HOUR_CYCLES.indexOf(hourCycle)];
  const { skeleton, dateStyle, timeStyle } = readFields(kind, options, hour);
  if (calendar !== "gregory" && calendar !== defaults.calendar) {
    unsupported(`the calendar "${calendar}" in ${locale.source}`, 'Use calendar: "gregory"');
  }
  const layout = layoutOf([locale.source, calendar, hour, symbols.decimal, skeleton, dateStyle, timeStyle].join("|"));
  return { locale, calendar, symbols, zone, hourCycle, layout, dateStyle, timeStyle };
}

/**
 * Reads the options that say what to show, and adds the default fields. `hour` is the letter for hours.
 * @type {(kind: Kind, options: Options, hour: string) => { skeleton: string, dateStyle?: string, timeStyle?: string }}
 */
function readFields(kind, options, hour) {
  // Most options are absent, and a call for each of them would take much fuel.
  let date = "";
  let time = "";
  let value;
  if ((value = options.weekday) !== undefined) date += toField(value, "weekday", "E", NAME);
  const era = (value = options.era) === undefined ? "" : toField(value, "era", "G", NAME);
  if ((value = options.year) !== undefined) date += toField(value, "year", "y", NUMBER);
  if ((value = options.month) !== undefined) date += toField(value, "month", "M", LENGTHS);
  if ((value = options.day) !== undefined) date += toField(value, "day", "d", NUMBER);
  const period = (value = options.dayPeriod) === undefined ? "" : toField(value, "dayPeriod", "B", NAME);
  if ((value = options.hour) !== undefined) time += toField(value, "hour", hour, NUMBER);
  // A clock of 24 hours has no day period.
  if (!time || hour === "h" || hour === "K") time += period;
  if ((value = options.minute) !== undefined) time += toField(value, "minute", "m", NUMBER);
  if ((value = options.second) !== undefined) time += toField(value, "second", "s", NUMBER);
  if ((value = count(options.fractionalSecondDigits, "fractionalSecondDigits", 1, 3))) time += "S".repeat(value);
  const zoneWidth = choice(options, "timeZoneName", ZONE_WIDTHS);
  choice(options, "formatMatcher", ["best fit", "basic"]);
  const dateStyle = choice(options, "dateStyle", STYLES);
  const timeStyle = choice(options, "timeStyle", STYLES);
  if (dateStyle || timeStyle) {
    if (era || date || time || zoneWidth) throw new TypeError("dateStyle and timeStyle exclude options such as hour");
    if (kind === "Date" && timeStyle) throw new TypeError("toLocaleDateString() has no option timeStyle");
    if (kind === "Time" && dateStyle) throw new TypeError("toLocaleTimeString() has no option dateStyle");
  } else if (!(kind !== "Time" && date) && !(kind !== "Date" && time)) {
    if (kind !== "Time") date = "yMd";
    if (kind === "Time" || kind === "") time = `${hour}ms`;
  }
  const zone =
    zoneWidth &&
    (ZONE_FIELDS[zoneWidth] || unsupported(`the option timeZoneName: "${zoneWidth}"`, 'Use "short" or "long"'));
  return { skeleton: era + date + time + (zone ?? ""), dateStyle, timeStyle };
}

/**
 * Returns the skeleton's field for the `value` of the option `name`, such as "MMM" for a short month.
 * @type {(value: unknown, name: string, letter: string, widths: string[]) => string}
 */
function toField(value, name, letter, widths) {
  const width = `${value}`;
  if (!widths.includes(width)) invalid(name, width, `one of ${widths.join(", ")}`);
  return letter.repeat(LENGTHS.indexOf(width) + 1);
}
