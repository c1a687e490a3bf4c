// The digits, signs and separators of a locale, which numbers and dates share.

import { icu, remembering } from "./icu.js";

/** @import { ChosenLocale } from "./lookup.js" */
/** @typedef {ReturnType<typeof load>} Symbols */

/** For each system of Arabic digits, the locale whose signs and separators serve if the chosen locale has none. */
const FALLBACKS = new Map(Object.entries({ arab: "ar-EG", arabext: "ps" }));

/** @type {(system: string) => unknown} */
const isSystem = (system) => system === "latn" || icu.text("und", "digits", system);

/** @type {(locale: ChosenLocale, numberingSystem: string | undefined) => Symbols} */
export const symbolsOf = (locale, numberingSystem) =>
  load(`${locale.source} ${locale.setting("nu", numberingSystem, isSystem) ?? ""}`);

const load = remembering((key) => {
  const [source, asked] = key.split(" ");
  const system = asked || icu.text(source, "numbers", "system");
  /** @type {(name: string) => string[]} */
  const list = remembering((name) =>
    (icu.text(source, "numbers", `${name} ${system}`) || icu.text(source, "numbers", `${name} latn`)).split("|"),
  );
  const fallback = !icu.text(source, "numbers", `symbols ${system}`) && FALLBACKS.get(system);
  const [minus, plus, decimal, group] = fallback
    ? icu.text(fallback, "numbers", `symbols ${system}`).split("|")
    : list("symbols");
  const [lastGroupSize, groupSize, firstGroupSizeMin] = list("symbols").slice(4).map(Number);
  const digits = system === "latn" ? undefined : [...icu.text("und", "digits", system)];
  /** @type {(text: string) => string} */
  const localize = (text) => (digits ? text.replace(/\d/g, (digit) => digits[Number(digit)]) : text);
  return { source, system, list, localize, minus, plus, decimal, group, lastGroupSize, groupSize, firstGroupSizeMin };
});
