// `Intl`, and `toLocaleString`.

type Options = Intl.DateTimeFormatOptions;

const LOCALES = ["en-US", "en-GB", "en-CA", "de-DE", "sv-SE"];
const [WINTER, SUMMER] = [new Date("2024-01-04T23:05:09.078Z"), new Date("2024-09-17T10:45:00Z")];
const timeZone = "Europe/Berlin";

const inEachLocale = (all: Options[]) =>
  LOCALES.flatMap((locale) =>
    all.map((options) => {
      const format = new Intl.DateTimeFormat(locale, { timeZone, ...options });
      return [[WINTER, SUMMER].map(format.format), format.formatToParts(WINTER), format.resolvedOptions()];
    }),
  );

export const dateFields = () =>
  inEachLocale([
    {},
    { weekday: "short" },
    { month: "short" },
    { month: "short", day: "numeric" },
    { year: "2-digit", month: "2-digit", day: "2-digit" },
    { era: "short", timeZoneName: "long" },
    { weekday: "long", year: "numeric", month: "long", day: "numeric", hour: "numeric", minute: "2-digit" },
  ]);

export const timeFields = () =>
  inEachLocale([
    { hour: "numeric" },
    { hour: "numeric", minute: "numeric", hour12: false },
    { hour: "2-digit", minute: "2-digit", hour12: true },
    { weekday: "short", hour: "numeric", minute: "numeric", hourCycle: "h23", timeZoneName: "short" },
    { minute: "numeric", second: "numeric", fractionalSecondDigits: 2 },
  ]);

export function styles() {
  const all = ["full", "long", "medium", "short"] as const;
  return inEachLocale(all.flatMap((style) => [{ timeStyle: style }, { dateStyle: style, timeStyle: "short" }]));
}

export const methodsOfDates = () =>
  [undefined, [], "en", "DE", ["en-gb", "fr"], "sv-SE", "en-CA", "en-US-u-ca-gregory"].map((locale) => [
    WINTER.toLocaleString(locale),
    WINTER.toLocaleDateString(locale, { timeZone }),
    WINTER.toLocaleTimeString(locale, { timeZone }),
    [WINTER, null, 1234.5, new Date(NaN)].toLocaleString(locale as string),
  ]);

/** Node.js lists these zones by their former names, against the standard. */
const RENAMED = `Asmera=Asmara Calcutta=Kolkata Coral_Harbour=Atikokan Enderbury=Kanton Faeroe=Faroe Godthab=Nuuk
  Katmandu=Kathmandu Kiev=Kyiv Ponape=Pohnpei Rangoon=Yangon Saigon=Ho_Chi_Minh Truk=Chuuk`.split(/\s+/);

export function eachZone() {
  const current = Object.fromEntries(RENAMED.map((pair) => pair.split("=")));
  // Node.js also leaves out UTC and the fixed offsets.
  const zones = Intl.supportedValuesOf("timeZone").filter((zone) => !/^(Etc|UTC|\w+\d)/.test(zone));
  const nameOf = (zone: string) => zone.replace(/\/(?:.*\/)?(.*)/, (_, city) => `/${current[city] ?? city}`);
  return zones.map((timeZone) => `${nameOf(timeZone)} ${SUMMER.toLocaleTimeString("en-US", { timeZone })}`).sort();
}

export function namesAndAliases() {
  const zones = "utc Etc/GMT0 Etc/GMT+5 europe/LONDON US/Pacific Asia/Kolkata Australia/Lord_Howe America/St_Johns";
  return `${zones} GMT PST -0330 Asia/Jerusalem Asia/Tokyo`.split(" ").flatMap((timeZone) =>
    (["short", "long", "shortOffset", "longOffset"] as const).map((timeZoneName) => {
      const format = Intl.DateTimeFormat("en-US", { timeZone, timeZoneName });
      return [format.format(WINTER), format.format(SUMMER)];
    }),
  );
}

export function transitionsAndFarDates() {
  const edges = [
    "2024-03-31T01:00Z",
    "2024-10-27T01:00Z",
    "1945-05-24",
    "1893-03-31T23:06:32Z",
    "+012024-03-31T01:00Z",
  ];
  const times = [...edges.map(Date.parse).flatMap((ms) => [ms - 1, ms]), -7e13, -8.64e15, 8.64e15];
  return times.map((ms) =>
    new Date(ms).toLocaleString("en-US", { timeZone, era: "short", timeZoneName: "longOffset" }),
  );
}

export const mistakes = () =>
  [
    () => WINTER.toLocaleString("en-US", { timeZone: "Europe/Atlantis" }),
    () => WINTER.toLocaleString("en_US"),
    () => WINTER.toLocaleString("en-US", { dateStyle: "full", hour: "numeric" }),
    () => WINTER.toLocaleDateString("en-US", { timeStyle: "full" }),
    () => new Intl.DateTimeFormat().format(NaN),
  ].map((run) => {
    try {
      return run();
    } catch (error) {
      return (error as Error).name;
    }
  });

export const numbersAndDurations = () =>
  LOCALES.map((locale) => [
    [-0, 1.005, -1234567.891, 1e21, 2n ** 64n, NaN].map(Intl.NumberFormat(locale, { maximumFractionDigits: 2 }).format),
    [1, 1.5].map((count) => count.toLocaleString(locale, { style: "unit", unit: "hour", unitDisplay: "long" })),
    [-2, -1, 0, 1.5].map((count) => new Intl.RelativeTimeFormat(locale, { numeric: "auto" }).format(count, "days")),
    ["a", "ab", "abcd"].map((items) => new Intl.ListFormat(locale).format(items)),
    [1234n.toLocaleString(locale), new Uint16Array([1234]).toLocaleString(locale)],
  ]);

export const defaultLocale = () => new Date(0).toLocaleString("default", { month: "long" });
