// Finds the table of a locale, and checks the options that all formats of `Intl` have.

import { LOCALES } from "./generated/locales.js";

/** @typedef {Record<string, unknown>} Options */

/**
 * What `intl/generate.mjs` records of a locale. Lists are joined by `|`, because each build evaluates all tables.
 * @typedef {object} LocaleTable
 * @property {number} column Position of the locale in the lists of zone names.
 * @property {string} hourCycle
 * @property {Record<string, string>} names Months, weekdays, eras and day periods, by the field of a pattern.
 * @property {string[]} patterns See patterns.js.
 * @property {Record<"date" | "time" | "style" | "glue", string>} choices See patterns.js.
 * @property {{ decimal: string, group: string, minus: string }} symbols
 * @property {{ firstDay: number, weekend: number[], minimalDays: number }} week
 * @property {Record<string, string>} units By width and unit: singular and plural, with `#` for the number.
 * @property {Record<string, string>} relative Likewise for the past and the future, and then the words for -2 to 2.
 * @property {Record<string, string>} lists By width and type: the separator of a pair, an inner one and the last one.
 */

/** @typedef {{ tag: string, table: LocaleTable }} FoundLocale */

/** Languages whose formats are those of one region. */
const REGIONS = new Map(Object.entries({ en: "US", de: "DE", sv: "SE" }));

/** @type {(what: string, advice?: string) => never} */
export function unsupported(what, advice = "Return the plain value, and format it in the page") {
  throw new RangeError(`the Intl of a service lacks ${what}. ${advice}`);
}

/** @type {(locales: unknown) => string[]} */
export function tagsOf(locales = []) {
  if (typeof locales === "string" || locales instanceof Locale) return [`${locales}`];
  return Array.from(/** @type {unknown[]} */ (locales), String);
}

/**
 * Returns the first of `locales`. Node.js would use that one, so the others are no substitutes.
 * @type {(locales: unknown, options?: Options) => FoundLocale}
 */
export function findLocale(locales = "en-US", options = {}) {
  choice(options, "localeMatcher", ["best fit", "lookup"]);
  choice(options, "numberingSystem", ["latn"]);
  const tag = tagsOf(locales).find((tag) => tag !== "default") ?? "en-US";
  if (Object.hasOwn(LOCALES, tag)) return { tag, table: LOCALES[tag] };
  const syntax = /^(\w\w)(-\w\w)?(-u(?=-)(?:-ca-gregory)?(?:-nu-latn)?)?$/;
  const [, language, region = "", extension = ""] = syntax.exec(tag.toLowerCase()) ?? [];
  const name = language + region.toUpperCase();
  const table = LOCALES[region ? name : `${language}-${REGIONS.get(language)}`];
  if (!table) unsupported(`the locale "${tag}"`, `Use ${Object.keys(LOCALES).join(", ")}, or format in the page`);
  return { tag: name + extension, table };
}

/**
 * Returns an option, which must be undefined or one of `values`.
 * @type {(options: Options, name: string, values: readonly string[]) => string | undefined}
 */
export function choice(options, name, values) {
  const value = options[name];
  if (value === undefined) return undefined;
  if (values.includes(`${value}`)) return `${value}`;
  return unsupported(`the option ${name}: "${value}"`, values.length ? `It has ${values.join(", ")}` : undefined);
}

/** Tells packages how a locale counts weeks. Without this class, they assume that each week begins on Monday. */
export class Locale {
  #found;

  /** @param {unknown} tag @param {Options} options */
  constructor(tag, options = {}) {
    for (const name of Object.keys(options)) choice(options, name, []);
    this.#found = findLocale(`${tag}`);
  }

  get baseName() {
    return this.#found.tag.split("-u-")[0];
  }

  get language() {
    return this.baseName.split("-")[0];
  }

  get region() {
    return this.baseName.split("-")[1];
  }

  get weekInfo() {
    const { week } = this.#found.table;
    return { ...week, weekend: [...week.weekend] };
  }

  toString() {
    return this.#found.tag;
  }
}

const lacking = "calendar calendars collations hourCycle hourCycles numberingSystem numberingSystems numeric textInfo";
for (const name of `${lacking} timeZones maximize minimize`.split(" ")) {
  Object.defineProperty(Locale.prototype, name, { get: () => unsupported(`${name} of Locale`), configurable: true });
}
