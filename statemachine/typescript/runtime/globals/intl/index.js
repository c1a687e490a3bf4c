// The part of `Intl` that dates, time zones and the packages for them need.
//
// Node.js has megabytes of locale data, and searches them for the best format. Here its results for a few locales are
// in small tables, which `intl/generate.mjs` of this crate records. Whatever the tables lack throws, and names itself.

import { define, noteMissingFromIntl } from "../missing.js";
import { DateTimeFormat, formatDate } from "./date-time.js";
import { findLocale, Locale, tagsOf, unsupported } from "./locale.js";
import { ListFormat, NumberFormat, RelativeTimeFormat } from "./numbers.js";
import { zoneNames } from "./zone.js";

/** @import { Options } from "./locale.js" */

/** @type {(locales: unknown) => string[]} */
const getCanonicalLocales = (locales) => [...new Set(tagsOf(locales).map((tag) => findLocale(tag).tag))];

/** @type {(key: string) => string[]} */
const supportedValuesOf = (key) => (key === "timeZone" ? zoneNames() : unsupported(`supportedValuesOf("${key}")`));

/** Lets scripts omit `new`. @type {(Class: new () => object) => object} */
function callable(Class) {
  const proxy = new Proxy(Class, { apply: (_, __, values) => Reflect.construct(Class, values) });
  define(Class.prototype, "constructor", proxy);
  return proxy;
}

for (const Class of [DateTimeFormat, ListFormat, Locale, NumberFormat, RelativeTimeFormat]) {
  define(Class.prototype, Symbol.toStringTag, `Intl.${Class.name}`);
  if (Class !== Locale) define(Class, "supportedLocalesOf", getCanonicalLocales);
}
for (const [Class, names] of /** @type {const} */ ([
  [DateTimeFormat, ["formatRange", "formatRangeToParts"]],
  [NumberFormat, ["formatRange", "formatRangeToParts", "formatToParts", "resolvedOptions"]],
  [RelativeTimeFormat, ["formatToParts", "resolvedOptions"]],
  [ListFormat, ["formatToParts", "resolvedOptions"]],
])) {
  for (const name of names) define(Class.prototype, name, () => unsupported(`${name}() of ${Class.name}`));
}

/** The prototype sees each access to a missing member, which must stay undefined for the packages that test it. */
export const Intl = Object.create(
  new Proxy({}, { get: (base, key) => Reflect.get(base, key) ?? noteMissingFromIntl(key) }),
);

define(Intl, Symbol.toStringTag, "Intl");
for (const Class of [DateTimeFormat, NumberFormat]) define(Intl, Class.name, callable(Class));
for (const member of [ListFormat, Locale, RelativeTimeFormat, getCanonicalLocales, supportedValuesOf]) {
  define(Intl, member.name, member);
}

/**
 * @type {(owner: object, name: string, format: (value: never, locales: unknown, options?: Options) => string) => void}
 */
function defineFormat(owner, name, format) {
  /** @type {(this: never, locales: unknown, options?: Options) => string} */
  const method = function (locales, options) {
    return format(this, locales, options);
  };
  define(owner, name, method);
}

for (const kind of /** @type {const} */ (["", "Date", "Time"])) {
  defineFormat(Date.prototype, `toLocale${kind}String`, formatDate.bind(null, kind));
}
for (const { prototype } of [Number, BigInt]) {
  defineFormat(prototype, "toLocaleString", (value, locales, options) =>
    new NumberFormat(locales, options).format(value),
  );
}
// QuickJS doesn't pass the locale on to the elements.
for (const { prototype } of [Array, Object.getPrototypeOf(Uint8Array)]) {
  defineFormat(prototype, "toLocaleString", (/** @type {number[]} */ list, locales, options) =>
    Array.from(list, (value) => value?.toLocaleString(/** @type {string} */ (locales), options)).join(),
  );
}
