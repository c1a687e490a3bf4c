// `Intl` for money, plurals and sorting, and its choice of a locale. time-zones.ts has more about dates.

type Options = Intl.NumberFormatOptions;

const LOCALES = ["en-US", "en-IN", "de-AT", "fr", "es", "nl", "sv", "pl", "tr", "ja", "zh-TW", "ar-EG", "th", "fa"];
const AMOUNTS = [1234567.891, -1234.5, -0.001, 1.005, 2n ** 70n, "-12345678901234567.895"] as const;
const NAMES = "Zoe Özlem anna Anna Émile Åsa Łukasz Lena ılgın İpek Ñuño Nora a10 a9 de-Wit dewa Юлия 张伟 李娜".split(
  " ",
);
const TIME = new Date("2027-01-05T12:30:09Z");

function written(locale: string, options: Options) {
  const format = new Intl.NumberFormat(locale, options);
  return [AMOUNTS.map(format.format), format.formatToParts(-1234.5)];
}

export const amounts = () =>
  LOCALES.map((locale) => ["EUR", "JPY", "kwd"].map((currency) => written(locale, { style: "currency", currency })));

export const signsAndSymbols = () =>
  ["en", "nl", "sv"].map((locale) =>
    (["always", "exceptZero", "negative", "never"] as const).map((signDisplay) => [
      written(locale, { style: "currency", currency: "USD", currencySign: "accounting", signDisplay }),
      written(locale, { style: "currency", currency: "CAD", currencyDisplay: "narrowSymbol", signDisplay }),
      written(locale, { style: "percent", signDisplay }),
    ]),
  );

export function rounding() {
  const modes = ["ceil", "floor", "expand", "trunc", "halfCeil", "halfFloor", "halfTrunc", "halfEven"] as const;
  const all: Options[] = [
    ...modes.map((roundingMode) => ({ roundingMode, maximumFractionDigits: 2 })),
    { style: "currency", currency: "CHF", roundingIncrement: 5 },
    { style: "currency", currency: "USD", maximumFractionDigits: 0 },
    { minimumFractionDigits: 2, trailingZeroDisplay: "stripIfInteger", minimumIntegerDigits: 3 },
    { minimumSignificantDigits: 2, maximumSignificantDigits: 3, useGrouping: false },
    { maximumSignificantDigits: 2, maximumFractionDigits: 1, roundingPriority: "lessPrecision" },
    { notation: "compact" },
    { notation: "compact", compactDisplay: "long" },
    { notation: "engineering" },
    { style: "unit", unit: "meter", unitDisplay: "long" },
    { style: "unit", unit: "pound", unitDisplay: "narrow" },
  ];
  const values = [0, 1, 0.125, -0.125, 0.135, 1.025, 999_999.9, 1.5e-7, 1e21, -Infinity, "+.5", "1E3", "0x1f"] as const;
  return all
    .map((options) => new Intl.NumberFormat("en", options))
    .map((format) => [values.map(format.format), format.resolvedOptions()]);
}

export const grammar = () =>
  LOCALES.map((locale) => [
    [0, 1, 1.5, 2, 5, 22, 1e6].map((count) => new Intl.PluralRules(locale).select(count)),
    new Intl.RelativeTimeFormat(locale).formatToParts(-5, "days"),
    new Intl.ListFormat(locale).formatToParts(["Ana", "Eva", "Inés"]),
    ["Iİ".toLocaleLowerCase(locale), "iı".toLocaleUpperCase(locale)],
  ]);

export const ordinals = () =>
  ["en", "fr", "sv"].map((locale) =>
    [1, 2, 3, 11].map((count) => new Intl.PluralRules(locale, { type: "ordinal" }).select(count)),
  );

/** Each of these locales has a second script, or rules of its region, or more categories in a newer CLDR. */
export const pluralsWithExceptions = () =>
  "sr-Latn sr-ME bs-Cyrl uz-Cyrl hi-Latn pt-PT pt-BR vi gl es-MX bg af".split(" ").map((locale) =>
    (["cardinal", "ordinal"] as const).map((type) => {
      const rules = new Intl.PluralRules(locale, { type });
      return [
        locale,
        rules.resolvedOptions().pluralCategories,
        [0, 1, 2, 3, 5, 1e6].map((count) => rules.select(count)),
      ];
    }),
  );

export const dayAndHourStayApart = () =>
  ["zh-TW", "zh-HK"].map((locale) => TIME.toLocaleString(locale, { hour12: false }).split(/\s/));

/** Node.js has other patterns for zh-TW than the packages of CLDR. */
export const dates = () =>
  LOCALES.with(LOCALES.indexOf("zh-TW"), "zh-CN").map((locale) => [
    // The versions of CLDR differ in the capitals of "pm" in India.
    TIME.toLocaleString(locale).toLowerCase(),
    TIME.toLocaleDateString(locale, { dateStyle: "long" }),
    TIME.toLocaleDateString(locale, { month: "long", calendar: "gregory", numberingSystem: "latn" }),
  ]);

export function sortedNames() {
  const all: Intl.CollatorOptions[] = [
    {},
    { numeric: true },
    { sensitivity: "base" },
    { caseFirst: "upper" },
    { ignorePunctuation: true },
  ];
  return [...LOCALES, "de-u-co-phonebk-kn"].map((locale) => [
    NAMES.toSorted(new Intl.Collator(locale).compare).join(),
    all.map((options) => NAMES.toSorted((a, b) => a.localeCompare(b, locale, options)).join()),
  ]);
}

export const optionsOfCollators = () =>
  ["en", "da", "th", "de-u-co-phonebk-kn"].map((locale) => new Intl.Collator(locale).resolvedOptions());

export const chosenLocales = () =>
  [
    "xx",
    ["xx", "DE-at"],
    "de-XX",
    "iw",
    "zh-CN",
    "sr-Latn",
    "en-u-nu-arab",
    "en-u-nu-thai-hc-h23-cu-eur",
    "th-u-ca-gregory-nu-other",
  ].map((locale) => [
    Intl.DateTimeFormat(locale, { timeStyle: "short" }).resolvedOptions(),
    Intl.NumberFormat.supportedLocalesOf(locale),
    Intl.getCanonicalLocales(locale).map((tag) => `${new Intl.Locale(tag).maximize()}`),
    (1234.5).toLocaleString(locale),
  ]);

export function resultsAreNotShared() {
  const format = new Intl.NumberFormat("de", { style: "currency", currency: "EUR" });
  for (const part of format.formatToParts(-1)) part.value = "changed";
  const options = { numeric: false };
  const before = "a10".localeCompare("a9", "de", options);
  options.numeric = true;
  return [format.format(-1), before, "a10".localeCompare("a9", "de", options)];
}

export const namesAndLengths = () =>
  [Date, Number, BigInt, Array, Uint8Array]
    .map(({ prototype }): { name: string; length: number } => prototype.toLocaleString)
    .concat(TIME.toLocaleDateString, TIME.toLocaleTimeString, "".localeCompare, "".toLocaleUpperCase, Intl.Collator)
    .map(({ name, length }) => [name, length]);
