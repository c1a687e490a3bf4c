// Finds the pattern of a date for a skeleton, as Unicode's standard UTS 35 says. skeleton.js has the notation.
//
// A locale has a few candidates for each set of fields. In German, the key `Md` has `Md=d.M.` and `MMMd=d. MMM`. For
// the skeleton `MMMMdd` the second is the nearer one, and with the widths of the skeleton it becomes `dd. MMMM`.

import { unsupported } from "./options.js";
import { fieldsOf, keyOf, split, TYPES } from "./skeleton.js";

/** @import { Fields } from "./skeleton.js" */
/**
 * Returns a list from the section of a calendar, which intl/generate.mjs writes.
 * @typedef {(key: string) => string[]} Lists
 */
/** Literal text at even positions, and fields at odd ones. @typedef {string[]} Pattern */

export const STYLES = ["full", "long", "medium", "short"];
/** The fields that can be added to a pattern, in the order of the list `append`. */
const APPENDABLE = ["era", "year", "weekday", "timeZoneName"];
/** How far a letter is from the usual one of its type. @type {Record<string, number>} */
const LETTER_DISTANCES = { L: 16, c: 32, v: 32, O: 16, K: 16, k: 16 };
/** Exceeds all distances between widths. */
const APPENDED_DISTANCE = 4096;

/** @type {(lists: Lists, fields: Fields) => Pattern} */
export function patternOfFields(lists, fields) {
  const { era, year, month, weekday, day, ...time } = fields;
  const date = { era, year, month, weekday, day };
  /** @type {(part: Fields) => Pattern} */
  const find = (part) => {
    const advice = "Ask for more fields, and pick from formatToParts()";
    return (
      appended(lists, part)?.pattern ?? unsupported(`a format with just ${Object.keys(fields).join(", ")}`, advice)
    );
  };
  if (!keyOf(date) || !keyOf(time)) return find(fields);
  const style = month?.length === 4 ? (weekday ? 0 : 1) : month?.length === 3 ? 2 : 3;
  return nearest(lists, fields)?.pattern ?? join(lists("glue")[style], find(time), find(date));
}

/**
 * `hour` is the letter for hours.
 * @type {(lists: Lists, dateStyle: string, timeStyle: string, hour: string) => Pattern}
 */
export function patternOfStyles(lists, dateStyle, timeStyle, hour) {
  const date = dateStyle ? split(lists("dateStyle")[STYLES.indexOf(dateStyle)]) : [];
  if (!timeStyle) return date;
  const time = split(lists("timeStyle")[STYLES.indexOf(timeStyle)]);
  const pattern = dateStyle ? join(lists("glue")[STYLES.indexOf(dateStyle)], time, date) : time;
  const fields = fieldsOf(pattern);
  return fields.hour[0] === hour
    ? pattern
    : patternOfFields(lists, { ...fields, dayPeriod: "", hour: hour.repeat(fields.hour.length) });
}

/**
 * Puts patterns into a template such as `{1} 'at' {0}`.
 * @type {(template: string, ...patterns: Pattern[]) => Pattern}
 */
function join(template, ...patterns) {
  const joined = [""];
  for (const token of split(template)[0].match(/\{\d\}|[^{]+/g) ?? []) {
    const [literal, ...rest] = token[0] === "{" ? patterns[Number(token[1])] : [token];
    joined.push(joined.pop() + literal, ...rest);
  }
  return joined;
}

/** @typedef {{ pattern: Pattern, distance: number } | undefined} Match */

/** Like `nearest`, but also adds fields that no candidate has. @type {(lists: Lists, fields: Fields) => Match} */
function appended(lists, fields) {
  let best = nearest(lists, fields);
  if (best) return best;
  for (const [at, type] of APPENDABLE.entries()) {
    // An era stays beside its year.
    if (!fields[type] || (type === "era" && fields.year)) continue;
    const [kept, added] = [{ ...fields, [type]: "" }, { [type]: fields[type] }];
    if (type === "year") [kept.era, added.era] = ["", fields.era];
    const rest = appended(lists, kept);
    if (!rest) continue;
    const distance = rest.distance + APPENDED_DISTANCE * keyOf(added).length;
    if (best && best.distance < distance) continue;
    const pattern = join(lists("append")[at], rest.pattern, nearest(lists, added)?.pattern ?? []);
    best = { pattern, distance };
  }
  return best;
}

/** @type {(lists: Lists, fields: Fields) => Match} */
function nearest(lists, fields) {
  const key = keyOf(fields).replace("sS", "s");
  let best;
  for (const candidate of lists(key)) {
    const [skeleton, pattern] = candidate.split("=");
    const offered = fieldsOf(split(skeleton || pattern));
    let distance = 0;
    for (const type in offered) distance += Math.abs(rankOf(offered[type]) - rankOf(fields[type]));
    if (!best || distance < best.distance) best = { distance, pattern, offered: skeleton ? offered : {} };
  }
  if (key.length === 1) best ??= { distance: 0, pattern: key, offered: {} };
  if (!best) return undefined;
  const { distance, offered } = best;
  return { distance, pattern: split(best.pattern).map((item, at) => (at % 2 ? adjust(item, fields, offered) : item)) };
}

/** @type {(field: string) => boolean} */
export const isNumeric = (field) => "yYdHhKkmsS".includes(field[0]) || (field.length < 3 && "ML".includes(field[0]));

/**
 * Places fields on a line, so that similar widths are near, and names are far from numbers.
 * @type {(field: string) => number}
 */
function rankOf(field) {
  const distance = 256 + (LETTER_DISTANCES[field[0]] ?? 0);
  return isNumeric(field) ? distance + field.length : -distance - (field.length === 5 ? 1 : Math.max(field.length, 3));
}

/**
 * Gives a field of a pattern the width that was asked for, unless the locale has chosen another one for just that case.
 * @type {(field: string, asked: Fields, offered: Fields) => string}
 */
function adjust(field, asked, offered) {
  const type = TYPES[field[0]];
  const [wish, offer] = [asked[type], offered[type]];
  if (!wish || type === "minute" || type === "second") return field;
  if (type === "timeZoneName") return wish;
  if (type !== "weekday" && offer && (offer.length === wish.length || isNumeric(offer) !== isNumeric(field)))
    return field;
  return field[0].repeat(wish.length);
}
