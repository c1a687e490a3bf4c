// Records what the `Intl` of Node.js answers, as the tables in `runtime/globals/intl/generated`.
//
// Run `node generate.mjs` after adding a locale, or when the tests move to another version of Node.js. It reads the
// aliases of zones from the system's tzdata. `locale.js`, `patterns.js` and `zone.js` describe the tables.

import { readFileSync, writeFileSync } from "node:fs";

import { CHOICES, FIELDS, FIRST_CODE, VALUES } from "../runtime/globals/intl/patterns.js";

/** @typedef {Record<string, string | undefined>} Options */

const TAGS = ["en-US", "en-GB", "en-CA", "de-DE", "sv-SE"];
const WIDTHS = /** @type {const} */ (["long", "short", "narrow"]);
const UNITS = /** @type {const} */ (["year", "month", "week", "day", "hour", "minute", "second"]);
const DAY_MS = 86_400_000;
/** A Sunday in January whose numbers have one digit, so that the text of each field shows its width. */
const SAMPLE_MS = Date.UTC(2006, 0, 1, 3, 4, 5);

/** @type {(count: number) => number[]} */
const upTo = (count) => [...Array(count).keys()];
/** @type {(tag: string, options: Options) => Intl.DateTimeFormat} */
const formatOf = (tag, options) => new Intl.DateTimeFormat(tag, { timeZone: "UTC", ...options });
/** @type {(parts: { type: string, value: string }[], type: string) => string} */
const partOf = (parts, type) => parts.find((part) => part.type === type)?.value ?? "";
/**
 * Returns the position of a text in a list, to which it is added if it is new.
 * @type {(list: string[], text: string) => number}
 */
const intern = (list, text) => (list.includes(text) ? list.indexOf(text) : list.push(text) - 1);

/** @type {(tag: string) => Record<string, string>} */
function namesOf(tag) {
  const [days, months] = [
    upTo(7).map((day) => SAMPLE_MS + day * DAY_MS),
    upTo(12).map((month) => Date.UTC(2006, month)),
  ];
  /** @type {(type: string, options: Options, times: number[]) => string} */
  const list = (type, options, times) =>
    times.map((ms) => partOf(formatOf(tag, options).formatToParts(ms), type)).join("|");
  /** @type {Record<string, string>} */
  const names = { a0: list("dayPeriod", { hour: "numeric", hourCycle: "h12" }, [0, DAY_MS / 2]) };
  for (const [letter, times] of Object.entries({ E: days, c: days, M: months, L: months, G: [-1e14, 0] })) {
    const [name, others] = [
      FIELDS[letter],
      "cL".includes(letter) ? {} : { year: "numeric", month: "long", day: "numeric" },
    ];
    for (const width of WIDTHS)
      names[letter + VALUES[name].indexOf(width)] = list(name, { ...others, [name]: width }, times);
  }
  return names;
}

/**
 * Returns the field that has written a part.
 * @type {(type: string, value: string, options: Options, names: Options) => string}
 */
function fieldOf(type, value, options, names) {
  if (type === "dayPeriod") return "a0";
  if (type === "fractionalSecond") return "S";
  const letters = Object.keys(FIELDS).filter((letter) => FIELDS[letter] === type);
  const asked = VALUES[type].indexOf(options[type] ?? "");
  /** @type {(letter: string, width: number) => boolean} */
  const fits = (letter, width) => {
    if (letter === "z") return width === ({ UTC: 0, "GMT+0": 2, "GMT+00:00": 3 }[value] ?? 1);
    if (/^\d/.test(value)) return width === Number(value.length === 2);
    return names[letter + width]?.split("|")[Number(letter === "G")] === value;
  };
  for (const width of [asked, ...VALUES[type].keys()]) {
    const letter = letters.find((letter) => fits(letter, width));
    if (letter) return width === asked ? letter : letter + width;
  }
  throw new Error(`no field writes the ${type} "${value}"`);
}

/** @type {(tag: string, options: Options, names: Options) => string} */
function patternOf(tag, { hourCycle = "h23", hasFraction, ...options }, names) {
  const { era, year, hour, minute, second } = options;
  if ((era && !year) || (hasFraction && !second) || (hour && second && !minute)) return "";
  const format = formatOf(tag, { ...options, hourCycle, fractionalSecondDigits: hasFraction });
  const parts = format.formatToParts(SAMPLE_MS);
  const pattern = parts.map(({ type, value }) =>
    type === "literal" ? value : `|${fieldOf(type, value, options, names)}|`,
  );
  // For a combination that no language has, Node.js writes something like "2006 (day: 1)".
  return pattern.some((text) => text.endsWith(": ")) ? "" : pattern.join("");
}

/** @type {(tag: string, options: Options, names: Options) => string} */
function glueOf(tag, options, names) {
  const [date, time] = [
    { ...options, day: "numeric" },
    { hour: "2-digit", minute: "2-digit" },
  ];
  const [both, before, after] = [{ ...date, ...time }, date, time].map((part) => patternOf(tag, part, names));
  return both.slice(before.length, -after.length);
}

/** Lists all combinations of some options, in the order of `positionOf`. @type {(names: string[]) => Options[]} */
function combinations([name, ...others]) {
  if (!name) return [{}];
  return [undefined, ...(VALUES[name] ?? ["1"])].flatMap((value) =>
    combinations(others).map((rest) => ({ [name]: value, ...rest })),
  );
}

/**
 * @type {<Key extends string>(keys: Key[], list: (width: (typeof WIDTHS)[number], key: Key) => string[]) => Options}
 */
const byWidth = (keys, list) =>
  Object.fromEntries(WIDTHS.flatMap((width) => keys.map((key) => [`${width} ${key}`, list(width, key).join("|")])));

/** @type {(tag: string) => object} */
function phrasesOf(tag) {
  const units = byWidth([...UNITS, "millisecond"], (unitDisplay, unit) =>
    [1, 2].map((count) => count.toLocaleString(tag, { style: "unit", unit, unitDisplay }).replace(/\d/, "#")),
  );
  const relative = byWidth([...UNITS, "quarter"], (style, unit) => {
    const numbers = new Intl.RelativeTimeFormat(tag, { style });
    const words = new Intl.RelativeTimeFormat(tag, { style, numeric: "auto" });
    return [
      ...[-1, -2, 1, 2].map((count) => numbers.format(count, unit).replace(/\d/, "#")),
      ...[-2, -1, 0, 1, 2].map((count) => words.format(count, unit).replace(/.*\d.*/, "")),
    ];
  });
  const lists = byWidth(["conjunction", "disjunction", "unit"], (style, type) =>
    ["##", "###"].flatMap((items) => new Intl.ListFormat(tag, { style, type }).format(items).split("#").slice(1, -1)),
  );
  return { units, relative, lists };
}

/** @type {(tag: string, column: number) => object} */
function tableOf(tag, column) {
  const [names, patterns] = [namesOf(tag), [""]];
  const choices = Object.entries(CHOICES).map(([kind, options]) => {
    const chosen = combinations(options).map((options) => (kind === "glue" ? glueOf : patternOf)(tag, options, names));
    return [kind, String.fromCharCode(...chosen.map((pattern) => FIRST_CODE + intern(patterns, pattern)))];
  });
  const parts = new Intl.NumberFormat(tag).formatToParts(-1234.5);
  const symbols = {
    decimal: partOf(parts, "decimal"),
    group: partOf(parts, "group"),
    minus: partOf(parts, "minusSign"),
  };
  const { hourCycle } = formatOf(tag, { hour: "numeric" }).resolvedOptions();
  const week = Reflect.get(new Intl.Locale(tag), "weekInfo");
  return { column, hourCycle, symbols, week, names, patterns, choices: Object.fromEntries(choices), ...phrasesOf(tag) };
}

/** @type {(timeZone: string, ms: number) => string} */
function zoneNamesAt(timeZone, ms) {
  const formats = TAGS.flatMap((tag) =>
    ["short", "long"].map((timeZoneName) => formatOf(tag, { timeZone, timeZoneName })),
  );
  const names = formats.map((format) => partOf(format.formatToParts(ms), "timeZoneName").replace(/^GMT.\d.*/, ""));
  return names.map((name, at) => (name && at > 1 && name === names[at % 2] ? "=" : name)).join("|");
}

/** Goes back in time until an offset has had another name. @type {(timeZone: string, names: string[]) => string} */
function zoneLineOf(timeZone, names) {
  const formats = ["longOffset", "long"].map((timeZoneName) => formatOf("en-US", { timeZone, timeZoneName }));
  const known = new Map();
  let line = "";
  for (let ms = Date.UTC(2030, 0); ms >= 0; ms -= 5 * DAY_MS) {
    const [offset, name] = formats.map((format) => format.format(ms).split(", ")[1]);
    if (known.get(offset) === name) continue;
    if (known.has(offset)) return `${new Date(ms + 5 * DAY_MS).getUTCFullYear() + 1}${line}`;
    known.set(offset, name);
    const [hours, minutes, seconds = 0] = offset.slice(4).split(":").map(Number);
    const offsetSeconds = (offset[3] === "-" ? -1 : 1) * (hours * 3600 + minutes * 60 + seconds);
    line += ` ${offsetSeconds}=${intern(names, zoneNamesAt(timeZone, ms))}`;
  }
  return `1970${line}`;
}

function zoneTables() {
  const listed = readFileSync("/usr/share/zoneinfo/tzdata.zi", "utf8").match(/(?<=^Z |^L \S+ )(?!Factory)\S+/gm) ?? [];
  // Node.js also accepts the abbreviations of Java.
  const short = "ACT AET AGT ART AST BET BST CAT CNT CST CTT EAT ECT IET IST JST MIT NET NST PLT PNT PRT PST SST VST";
  const [ZONES, ALIASES, NAMES] = /** @type {[Options, Options, string[]]} */ ([{}, {}, []]);
  for (const timeZone of [...listed, ...Intl.supportedValuesOf("timeZone"), ...short.split(" ")].sort()) {
    const format = formatOf("en-US", { timeZone, timeZoneName: "short" });
    const resolved = format.resolvedOptions().timeZone;
    // Some aliases of UTC have the name "GMT".
    const preferred = resolved === "UTC" && format.format(0).endsWith("GMT") ? "Greenwich" : resolved;
    if (preferred === timeZone) ZONES[timeZone] ??= zoneLineOf(timeZone, NAMES);
    else ALIASES[timeZone.toLowerCase()] = preferred;
  }
  const type = "Record<string, string>";
  return constant("ZONES", type, ZONES) + constant("ALIASES", type, ALIASES) + constant("NAMES", "string[]", NAMES);
}

/** @type {(name: string, type: string, value: object) => string} */
function constant(name, type, value) {
  const lines = Object.entries(value).map(
    ([key, item]) => (Array.isArray(value) ? "" : `"${key}":`) + JSON.stringify(item),
  );
  const [open, close] = Array.isArray(value) ? "[]" : "{}";
  return `\n/** @type {${type}} */\nexport const ${name} = ${open}\n${lines.join(",\n")}\n${close};\n`;
}

/** @type {(file: string, text: string) => void} */
function write(file, text) {
  const header = `// Written by intl/generate.mjs, from CLDR ${process.versions.cldr} (licence: Unicode-3.0).\n`;
  writeFileSync(new URL(`../runtime/globals/intl/generated/${file}`, import.meta.url), header + text);
}

const tables = Object.fromEntries(TAGS.map((tag, column) => [tag, tableOf(tag, column)]));
write("locales.js", constant("LOCALES", 'Record<string, import("../locale.js").LocaleTable>', tables));
write("zones.js", zoneTables());
