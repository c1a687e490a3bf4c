// Fills the fields of a date's pattern.

import { native } from "../../native.js";
import { icu, remembering } from "./icu.js";
import { unsupported } from "./options.js";
import { isNumeric, patternOfFields, patternOfStyles } from "./patterns.js";
import { fieldsOf, split, TYPES } from "./skeleton.js";
import { zoneName } from "./zone.js";

/** @import { Format } from "./date-time.js" */

const DAY_MS = 86_400_000;
/** After 400 years, the calendar repeats itself, with its weekdays. */
const CYCLE_MS = 146_097 * DAY_MS;
/** The weekday of 1 January 1970, where Sunday is 0. */
const THURSDAY = 4;
const BUDDHIST_YEARS_AHEAD = 543;
/** Among the names of day periods, that of noon follows those of the hours. */
const NOON = 24;
/** The texts "00" to "99". Looking one up takes much less fuel than padding a number. */
const TWO_DIGITS = Array.from({ length: 100 }, (_, number) => `${number}`.padStart(2, "0"));

/** Returns a pattern, and at the position of each field that is no number the names of its values. */
export const layoutOf = remembering((key) => {
  const [source, calendar, hour, decimal, skeleton, dateStyle, timeStyle] = key.split("|");
  /** @type {(key: string) => string[]} */
  const lists = (key) => {
    const text = icu.text(source, calendar, key);
    return text ? text.replaceAll("\u202f", " ").split("|") : [];
  };
  const fields = fieldsOf(split(skeleton));
  const found = skeleton ? patternOfFields(lists, fields) : patternOfStyles(lists, dateStyle, timeStyle, hour);
  const pattern = found.flatMap((item, at) => {
    const type = at % 2 && TYPES[item[0]];
    if (type === "second" && fields.fractionalSecond) return [item, decimal, fields.fractionalSecond];
    return type === "hour" ? hour.repeat(item.length) : item;
  });
  const names = pattern.map((field, at) => {
    if (at % 2 === 0 || isNumeric(field) || TYPES[field[0]] === "timeZoneName") return undefined;
    const length = field.length === 4 || field.length === 5 ? field.length : 3;
    const own = lists(field[0].replace("e", "E") + length);
    if (own.length === 0 && field[0] === "B" && fields.dayPeriod) unsupported(`the option dayPeriod in ${source}`);
    // A language without words such as "in the morning" has AM and PM. Months without names are numbers.
    return own.length > 0 ? own : field[0] === "B" ? lists(`a${length}`) : undefined;
  });
  const { minute, second } = fieldsOf(pattern);
  return { pattern, names, noonMs: second ? 1000 : minute ? 60_000 : 3_600_000 };
});

/** Returns the pattern with the values of its fields. @type {(format: Format, ms: number) => string[]} */
export function valuesOf({ calendar, symbols, zone, layout: { pattern, names, noonMs } }, ms) {
  const offsetSeconds = zone.offsetSeconds ?? native.zoneOffset(zone.id, ms);
  const time = localTime(calendar, ms + offsetSeconds * 1000);
  const values = pattern.slice();
  const isLatin = symbols.system === "latn";
  for (let at = 1; at < pattern.length; at += 2) {
    const field = pattern[at];
    const type = TYPES[field[0]];
    const list = names[at];
    if (type === "timeZoneName") {
      values[at] = zoneName(zone, ms, offsetSeconds, field, symbols);
    } else if (list && type === "dayPeriod") {
      const isNoon = time.hour === 12 && (time.minute * 60 + time.second) * 1000 < noonMs;
      values[at] = list.length === 2 ? list[Number(time.hour >= 12)] : (isNoon && list[NOON]) || list[time.hour];
    } else if (list) {
      values[at] = list[time[type] - 1];
    } else {
      const text = numberText(type, field, time[type]);
      values[at] = isLatin ? text : symbols.localize(text);
    }
  }
  return values;
}

/** Fields that may have names count from 1. @type {(calendar: string, ms: number) => Record<string, number>} */
function localTime(calendar, ms) {
  // Without whole cycles, the local time is a valid date even at the ends of the range.
  const cycles = Math.trunc(ms / CYCLE_MS);
  const date = new Date(ms - cycles * CYCLE_MS);
  // The remainder of integers takes much less fuel than that of floats.
  const days = Math.floor(ms / DAY_MS) | 0;
  const dayMs = (ms - days * DAY_MS) | 0;
  const time = {
    era: 1,
    year: date.getUTCFullYear() + cycles * 400,
    month: date.getUTCMonth() + 1,
    day: date.getUTCDate(),
    weekday: (((days % 7) + 7 + THURSDAY) % 7) + 1,
    hour: (dayMs / 3_600_000) | 0,
    minute: ((dayMs / 60_000) | 0) % 60,
    second: ((dayMs / 1000) | 0) % 60,
    fractionalSecond: dayMs % 1000,
  };
  if (calendar === "persian") [time.year, time.month, time.day] = icu.persianDate(days);
  else if (calendar === "buddhist") time.year += BUDDHIST_YEARS_AHEAD;
  else if (time.year > 0) time.era = 2;
  else time.year = 1 - time.year;
  return time;
}

/** @type {(type: string, field: string, number: number) => string} */
function numberText(type, field, number) {
  if (type === "fractionalSecond") return `${1000 + number}`.slice(1, field.length + 1);
  if (type === "hour") {
    const letter = field[0];
    if (letter === "h") number = number % 12 || 12;
    else if (letter === "K") number %= 12;
    else if (letter === "k") number ||= 24;
  }
  // Persian and Buddhist years can be negative.
  return field.length === 2 ? (TWO_DIGITS[number % 100] ?? `${number % 100}`) : `${number}`;
}
