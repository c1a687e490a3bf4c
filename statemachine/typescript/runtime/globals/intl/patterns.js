// The layout of the tables of date patterns, which date-time.js reads and `intl/generate.mjs` writes.
//
// A pattern such as `|d1|.|M1|.|y|` has literal text and fields in turn. A field is a letter of `FIELDS`. It has the
// width that its option asks for, unless a digit follows: then the locale insists on that value of `VALUES`.
//
// A locale has four strings of choices, with one character for each combination of the options in `CHOICES`. The
// character is the number of a pattern. A format with both a date and a time is their two patterns, with glue between.

const NUMBER = ["numeric", "2-digit"];
const TEXT = ["narrow", "short", "long"];
const STYLE = ["full", "long", "medium", "short"];

/** The supported values of options, in the order of `resolvedOptions()`. @type {Record<string, string[]>} */
export const VALUES = {
  // A format always has an hour cycle, so the rank 0 is free for "h23".
  hourCycle: ["h11", "h12", "h24"],
  weekday: TEXT,
  era: TEXT,
  year: NUMBER,
  month: [...NUMBER, ...TEXT],
  day: NUMBER,
  dayPeriod: [],
  hour: NUMBER,
  minute: NUMBER,
  second: NUMBER,
  fractionalSecondDigits: ["1", "2", "3"],
  timeZoneName: ["short", "long", "shortOffset", "longOffset"],
  dateStyle: STYLE,
  timeStyle: STYLE,
};

/** The option of each field. `c` and `L` are the forms of names that stand alone. @type {Record<string, string>} */
export const FIELDS = {
  E: "weekday",
  c: "weekday",
  G: "era",
  y: "year",
  M: "month",
  L: "month",
  d: "day",
  a: "dayPeriod",
  h: "hour",
  m: "minute",
  s: "second",
  S: "fractionalSecondDigits",
  z: "timeZoneName",
};

/** The options that choose a pattern. Of `hasFraction`, only the presence counts. */
export const CHOICES = {
  date: ["weekday", "era", "year", "month", "day"],
  time: ["hourCycle", "weekday", "hour", "minute", "second", "hasFraction", "timeZoneName"],
  style: ["hourCycle", "dateStyle", "timeStyle"],
  glue: ["weekday", "month"],
};

/** The character code of pattern 0, which is empty, and stands for combinations that aren't supported. */
export const FIRST_CODE = 35;

/**
 * For each option that is set, 1 plus the position of its value in `VALUES`.
 * @typedef {Record<string, number>} Ranks
 */

/** Returns the position of a combination in a string of choices. @type {(names: string[], ranks: Ranks) => number} */
export function positionOf(names, ranks) {
  let position = 0;
  for (const name of names) position = position * ((VALUES[name]?.length ?? 1) + 1) + (ranks[name] ?? 0);
  return position;
}
