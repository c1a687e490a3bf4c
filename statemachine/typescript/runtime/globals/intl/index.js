// `Intl`, and the methods such as `toLocaleString` and `localeCompare`.
//
// The algorithms and the texts of the locales come from ICU4X (icu.js). These files add what the standard ECMA-402
// says about options, and about the parts of a result. Each option has its effect, or throws and is logged (lacks.js).

import { logLack } from "../lacks.js";
import { define, noteMissingFromIntl } from "../missing.js";
import { Collator, orderOf } from "./collator.js";
import { DateTimeFormat, formatDate } from "./date-time.js";
import { icu } from "./icu.js";
import { Locale, tagsOf } from "./locale.js";
import { supportedLocales } from "./lookup.js";
import { formatNumber, NumberFormat } from "./number-format.js";
import { unsupported } from "./options.js";
import { ListFormat, PluralRules, RelativeTimeFormat } from "./phrases.js";
import { zoneIds } from "./zone.js";

/** These classes stay undefined, because packages test for them, and then do without. */
const MISSING = ["DisplayNames", "DurationFormat", "Segmenter"];

/** @type {(key: string | symbol) => void} */
function noteAccess(key) {
  if (typeof key !== "string" || !MISSING.includes(key)) return;
  noteMissingFromIntl(logLack("Intl", key, "Use a package that implements it, or do this in the page"));
}

/** The prototype sees each access to a missing member. */
export const Intl = Object.create(
  new Proxy(
    {},
    {
      get: (base, key) => (noteAccess(key), Reflect.get(base, key)),
      has: (base, key) => (noteAccess(key), key in base),
    },
  ),
);

/**
 * Defines a method with the name and the length of a built-in one. `run` gets `this` and then the arguments.
 * @type {(owner: object, name: string, length: number, run: (self: never, ...values: never[]) => unknown) => void}
 */
function defineMethod(owner, name, length, run) {
  const { [name]: method } = {
    /** @this {never} @param {never} first @param {never} second @param {never} third */
    [name](first, second, third) {
      return run(this, first, second, third);
    },
  };
  define(owner, name, Object.defineProperty(method, "length", { value: length }));
}

Object.defineProperty(Intl, Symbol.toStringTag, { value: "Intl", configurable: true });
defineMethod(Intl, "getCanonicalLocales", 1, (_, locales) => tagsOf(locales).map((tag) => tag.text));
defineMethod(Intl, "supportedValuesOf", 1, (_, given) => {
  const key = `${given}`;
  return key === "timeZone" ? zoneIds() : unsupported(`supportedValuesOf("${key}")`, "List the values that you need");
});

for (const Class of [Collator, DateTimeFormat, ListFormat, Locale, NumberFormat, PluralRules, RelativeTimeFormat]) {
  Object.defineProperty(Class.prototype, Symbol.toStringTag, { value: `Intl.${Class.name}`, configurable: true });
  if (Class !== Locale)
    defineMethod(Class, "supportedLocalesOf", 1, (_, tags, options) => supportedLocales(tags, options));
  define(Intl, Class.name, Class);
}
// Scripts may omit `new` for the oldest classes.
for (const Class of [Collator, DateTimeFormat, NumberFormat]) {
  Intl[Class.name] = new Proxy(Class, { apply: (_, __, values) => Reflect.construct(Class, values) });
  Class.prototype.constructor = Intl[Class.name];
}
for (const [Class, length, names] of /** @type {const} */ ([
  [DateTimeFormat, 2, "formatRange formatRangeToParts"],
  [NumberFormat, 2, "formatRange formatRangeToParts"],
  [Locale, 0, "getCalendars getCollations getHourCycles getNumberingSystems getTimeZones"],
])) {
  const advice = length ? "Format the start and the end" : "The resolvedOptions() of a format have the defaults";
  for (const name of names.split(" ")) {
    defineMethod(Class.prototype, name, length, () => unsupported(`${name}() of ${Class.name}`, advice));
  }
}

for (const kind of /** @type {const} */ (["", "Date", "Time"])) {
  defineMethod(Date.prototype, `toLocale${kind}String`, 0, formatDate.bind(null, kind));
}
for (const { prototype } of [Number, BigInt]) {
  const { valueOf } = prototype;
  defineMethod(prototype, "toLocaleString", 0, (value, locales, options) =>
    formatNumber(Reflect.apply(valueOf, value, []), locales, options),
  );
}

/**
 * Implements `toLocaleString` of arrays. That of QuickJS doesn't pass the locale on to the elements.
 * @type {(list: number[], length: number, locales: string, options: object) => string}
 */
function formatElements(list, length, locales, options) {
  let text = "";
  for (let at = 0; at + 1 <= length; at++) {
    const value = list[at];
    text += `${at ? "," : ""}${value === undefined || value === null ? "" : value.toLocaleString(locales, options)}`;
  }
  return text;
}

const typedArrays = Object.getPrototypeOf(Uint8Array.prototype);
const { keys: checkTypedArray } = typedArrays;
const typedLength = Object.getOwnPropertyDescriptor(typedArrays, "length")?.get;
defineMethod(Array.prototype, "toLocaleString", 0, (/** @type {number[]} */ list, locales, options) =>
  formatElements(list, +list.length, locales, options),
);
defineMethod(typedArrays, "toLocaleString", 0, (list, locales, options) => {
  checkTypedArray.call(list);
  return formatElements(list, typedLength?.call(list), locales, options);
});

/** @type {(self: unknown) => string} */
function textOfThis(self) {
  if (self === undefined || self === null) throw new TypeError(`${self} is no string`);
  return `${self}`;
}

defineMethod(String.prototype, "localeCompare", 1, (self, other, locales, options) => {
  const first = typeof self === "string" ? self : textOfThis(self);
  const second = typeof other === "string" ? other : `${other}`;
  return orderOf(locales, options).compare(first, second);
});
for (const kind of /** @type {const} */ (["Lower", "Upper"])) {
  const convert = String.prototype[`to${kind}Case`];
  defineMethod(String.prototype, `toLocale${kind}Case`, 0, (self, locales) => {
    const text = textOfThis(self);
    // Only these languages have rules of their own. ICU4X would replace lone surrogates.
    const language = locales !== undefined && /^(az|el|hy|lt|tr)\b/.exec(tagsOf(locales)[0]?.text)?.[0];
    return language
      ? text.replace(/\P{Cs}+/gu, (run) => icu.changeCase(language, run, kind === "Upper"))
      : convert.call(text);
  });
}

// A query's caches are discarded with it. So the build fills those for the default locale.
for (const kind of /** @type {const} */ (["", "Date", "Time"])) formatDate(kind, new Date(0), undefined, undefined);
