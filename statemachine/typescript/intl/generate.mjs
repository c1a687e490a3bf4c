// Copies from Unicode's CLDR what the data of ICU4X lacks, into `generated/cldr.json`. build.rs describes the layout.
//
// That is mostly the patterns of dates. ICU4X has them only in three lengths, from which the result of options such as
// `{ month: "numeric" }` doesn't follow: the short date is 15/01/27 in en-IN, but the numeric one is 15/1/2027.
//
// To move to another version of CLDR, run this in an empty folder:
//   npm install --legacy-peer-deps cldr-{core,dates-full,numbers-full}@48.0.0 cldr-bcp47@48.2.0 \
//     cldr-cal-buddhist-full@39.0.0 cldr-cal-persian-full@46.1.0
//   node PATH/generate.mjs

import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";

import { fieldsOf, keyOf, split } from "../runtime/globals/intl/skeleton.js";

/** @typedef {Record<string, string | undefined>} Texts */
/** @typedef {Record<string, Texts>} Sections */

const STYLES = ["full", "long", "medium", "short"];

/** @param {string} path */
const read = (path) => JSON.parse(readFileSync(`node_modules/cldr-${path}.json`, "utf8"));
/** @param {string} name */
const supplement = (name) => read(`core/supplemental/${name}`).supplemental[name];
/** @param {string} source @param {string} tag @param {string} file */
const ofLocale = (source, tag, file) => read(`${source}-full/main/${tag}/${file}`).main[tag];

const LIKELY = supplement("likelySubtags");
const PARENTS = supplement("parentLocales").parentLocale;
const CLOCKS = supplement("timeData");
const CALENDARS = supplement("calendarPreferenceData");
/** @type {string[]} */
const TAGS = read("core/availableLocales").availableLocales.full;

/** @type {(tag: string) => string} */
const parentOf = (tag) => (tag === "und" ? "" : (PARENTS[tag] ?? (tag.replace(/-?\w+$/, "") || "und")));

/** Browsers write a plain space before "PM". @type {(pattern: string | { _value: string }) => string} */
const plain = (pattern) => (typeof pattern === "string" ? pattern : pattern._value).replaceAll("\u202f", " ");

/** Returns the texts that patterns.js reads. @type {(source: string, tag: string, calendar: string) => Texts} */
function patternsOf(source, tag, calendar) {
  const formats = ofLocale(source, tag, `ca-${calendar}`).dates.calendars[calendar];
  const { availableFormats, appendItems } = formats.dateTimeFormats;
  /** @type {(patterns: Record<string, string>) => string[]} */
  const byStyle = (patterns) => STYLES.map((style) => plain(patterns[style]));
  // Where a locale has no own glue with a word such as "at", the packages have one without a space.
  const glues = byStyle(formats["dateTimeFormats-atTime"]?.standard ?? formats.dateTimeFormats);
  const [dates, times] = [byStyle(formats.dateFormats), byStyle(formats.timeFormats)];
  /** @type {Texts} */
  const texts = {
    dateStyle: dates.join("|"),
    timeStyle: times.join("|"),
    glue: glues
      .map((glue, at) => (glue === "{1}{0}" ? byStyle(formats.dateTimeFormats)[at] : glue))
      .join("|")
      .replaceAll("{1}{0}", "{1} {0}"),
    append: ["Era", "Year", "Day-Of-Week", "Timezone"].map((field) => appendItems[field]).join("|"),
  };
  // The patterns of the styles are candidates too, but only the first of those that differ just in their padding.
  const [candidates, unpadded] = [new Map(), new Set()];
  for (const pattern of [...dates, ...times]) {
    const skeleton = Object.values(fieldsOf(split(pattern)))
      .sort()
      .join("");
    const base = skeleton.replace(/(.)\1*/g, (field) => (field.length < 3 ? field[0] : field));
    if (!unpadded.has(base)) candidates.set(skeleton, ["", pattern]);
    unpadded.add(base);
  }
  for (const skeleton of Object.keys(availableFormats).sort()) {
    if (/[^GyMEcdBhHmsvz]/.test(skeleton)) continue;
    const sorted = Object.values(fieldsOf(split(skeleton)))
      .sort()
      .join("");
    candidates.set(sorted, [skeleton, plain(availableFormats[skeleton])]);
  }
  for (const [skeleton, candidate] of candidates) {
    const key = keyOf(fieldsOf(split(skeleton)));
    texts[key] = (texts[key] ? `${texts[key]}|` : "") + candidate.join("=");
  }
  return texts;
}

/** @type {(pattern: string) => string} */
const template = (pattern) => pattern.split(";")[0].replace(/#[#,.0]*/, "#");
/** @type {(tag: string) => Record<string, Texts>} */
const currenciesOf = (tag) => ofLocale("numbers", tag, "currencies").numbers.currencies;

/** @type {(tag: string) => Texts} */
function symbolsOf(tag) {
  const { numbers } = ofLocale("numbers", tag, "numbers");
  /** @type {Texts} */
  const texts = {};
  for (const system of ["latn", numbers.defaultNumberingSystem]) {
    const { nan, exponential, currencyDecimal, currencyGroup, percentSign } = numbers[`symbols-numberSystem-${system}`];
    texts[`rare ${system}`] = [nan, exponential, currencyDecimal, currencyGroup].join("|");
    const percent = template(numbers[`percentFormats-numberSystem-${system}`].standard).replace("%", percentSign);
    if (system !== "latn") texts[`percent ${system}`] = `${percent}|±${percent}`;
  }
  const codes = [];
  const inherited = [];
  for (let other = tag; (other = parentOf(other));) if (TAGS.includes(other)) inherited.push(currenciesOf(other));
  for (const [code, { pattern, symbol }] of Object.entries(currenciesOf(tag))) {
    texts[`pattern ${code}`] = pattern && template(pattern);
    if (symbol === code && inherited.some((other) => (other[code]?.symbol ?? code) !== code)) codes.push(code);
  }
  // ICU4X drops a symbol that equals its code, and so finds that of the parent: "US$" instead of "USD" in Polish.
  texts.codes = codes.join("|") || undefined;
  return texts;
}

/** Returns the texts that are the same for all locales. @returns {Sections} */
function worldwide() {
  /** @type {Sections} */
  const { digits = {}, aliases = {} } = {};
  for (const [name, system] of Object.entries(supplement("numberingSystems"))) digits[name] = system._digits;
  for (const file of readdirSync("node_modules/cldr-bcp47/bcp47").sort()) {
    const { keyword } = read(`bcp47/bcp47/${file.slice(0, -5)}`);
    for (const [key, values] of Object.entries({ ...keyword?.u, ...keyword?.t })) {
      for (const [value, { _alias = "", _preferred }] of Object.entries(values)) {
        for (const alias of _preferred ? [value] : _alias.toLowerCase().split(" ")) {
          if (/^(-[a-z\d]{3,8})+$/.test(`-${alias}`)) aliases[`${key}-${alias}`] = _preferred ?? value;
        }
      }
    }
  }
  return { digits, aliases, minimalDays: supplement("weekData").minDays };
}

/** @type {(tag: string) => Sections} */
function sectionsOf(tag) {
  if (!TAGS.includes(tag)) return sectionsOf(parentOf(tag));
  const [language] = tag.split("-");
  const region = /-([A-Z]{2}|\d{3})\b/.exec(`${tag}-${LIKELY[tag] ?? LIKELY[language]}`)?.[1] ?? "001";
  const clock = CLOCKS[`${language}-${region}`] ?? CLOCKS[region] ?? CLOCKS["001"];
  const calendar = (CALENDARS[region] ?? CALENDARS["001"])[0].replace("gregorian", "gregory");
  const twelve = clock._allowed.includes("K") ? "h11" : "h12";
  /** @type {Sections} */
  const sections = { gregory: patternsOf("dates", tag, "gregorian"), numbers: symbolsOf(tag) };
  sections.gregory.defaults = [calendar, clock._preferred === "H" ? "h23" : twelve, twelve].join("|");
  if (calendar !== "gregory") {
    const hasOwn = existsSync(`node_modules/cldr-cal-${calendar}-full/main/${tag}`);
    sections[calendar] = hasOwn ? patternsOf(`cal-${calendar}`, tag, calendar) : patternsOf("dates", tag, "generic");
    sections[calendar].glue = sections.gregory.glue;
  }
  return tag === "und" ? { ...sections, ...worldwide() } : sections;
}

/** Returns the texts in which a locale differs from its parent. @type {(tag: string) => Sections} */
function differencesOf(tag) {
  /** @type {Sections[]} */
  const [differences, inherited] = [{}, tag === "und" ? {} : sectionsOf(parentOf(tag))];
  for (const [section, texts] of Object.entries(sectionsOf(tag))) {
    for (const key of Object.keys({ ...texts, ...inherited[section] })) {
      if (texts[key] !== inherited[section]?.[key]) (differences[section] ??= {})[key] = texts[key] ?? "";
    }
  }
  return differences;
}

const tags = [...TAGS, ...read("core/defaultContent").defaultContent].sort();
const lines = tags.map((tag) => `"${tag}":${JSON.stringify([parentOf(tag), differencesOf(tag)])}`);
writeFileSync(new URL("generated/cldr.json", import.meta.url), `{\n${lines.join(",\n")}\n}\n`);
