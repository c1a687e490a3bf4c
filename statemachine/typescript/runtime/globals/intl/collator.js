// `Intl.Collator` and `localeCompare`, which sort texts in the order of a language.

import { icu } from "./icu.js";
import { extensionOf, tagsOf } from "./locale.js";
import { ChosenLocale } from "./lookup.js";
import { CASE_ORDERS, choice, code, flag, toOptions, unsupported } from "./options.js";

/** @import { Collation } from "./icu.js" */
/** @import { Options } from "./options.js" */

export class Collator {
  #resolved;
  /** @type {(a: unknown, b: unknown) => number} */
  #compare;

  /** @param {unknown} locales @param {unknown} options */
  constructor(locales = undefined, options = undefined) {
    this.#resolved = resolve(locales, options);
    const { order } = this.#resolved;
    this.#compare = (a, b) => order.compare(typeof a === "string" ? a : `${a}`, typeof b === "string" ? b : `${b}`);
  }

  get compare() {
    return this.#compare;
  }

  resolvedOptions() {
    return { ...this.#resolved.options };
  }
}

/** @type {(locales: unknown, given: unknown) => { order: Collation, options: Options }} */
function resolve(locales, given) {
  const [tags, options] = [tagsOf(locales), toOptions(given)];
  const usage = choice(options, "usage", ["sort", "search"]) ?? "sort";
  const locale = new ChosenLocale(tags, options);
  /** @param {string} name */
  const tailoringOf = (name = "") => icu.text(locale.source, "collations", name);
  const co = locale.setting("co", code(options, "collation"), (name) => name && tailoringOf(name));
  const kn = locale.setting("kn", flag(options.numeric)?.toString(), (value) => value === "" || value === "false");
  const kf = locale.setting("kf", choice(options, "caseFirst", CASE_ORDERS), (value) => CASE_ORDERS.includes(value));
  const sensitivity = choice(options, "sensitivity", ["base", "accent", "case", "variant"]) ?? "variant";
  const tag = locale.source + extensionOf({ co, kf, kn });
  const order = icu.collation(tag, sensitivity, flag(options.ignorePunctuation), tailoringOf(co));
  if (usage === "search")
    unsupported('the option usage: "search"', 'Leave it out: sensitivity: "base" ignores accents');
  const [{ ignorePunctuation, caseFirst }, collation, numeric] = [order, co ?? "default", kn === ""];
  return {
    order,
    options: { locale: locale.tag, usage, sensitivity, ignorePunctuation, collation, numeric, caseFirst },
  };
}

const DEFAULT_ORDER = resolve(undefined, undefined).order;
const RECENT_MAX = 4;
/**
 * The last arguments of `localeCompare`, which a sort repeats thousands of times.
 * @type {(Options & { order: Collation })[]}
 */
let recent = [];

/** Returns the order for `localeCompare`. @type {(locales: unknown, options: unknown) => Collation} */
export function orderOf(locales, options) {
  if (locales === undefined && options === undefined) return DEFAULT_ORDER;
  const isList = locales !== undefined && typeof locales !== "string";
  const tags = isList ? tagsOf(locales).map((tag) => tag.text) : locales;
  const names = isList ? `${tags}` : tags;
  const { usage, localeMatcher, collation, numeric, caseFirst, sensitivity, ignorePunctuation } = toOptions(options);
  for (let at = 0; at < recent.length; at++) {
    const known = recent[at];
    if (known.names !== names || known.isList !== isList || known.localeMatcher !== localeMatcher) continue;
    if (known.usage !== usage || known.collation !== collation || known.numeric !== numeric) continue;
    if (known.caseFirst !== caseFirst || known.sensitivity !== sensitivity) continue;
    if (known.ignorePunctuation === ignorePunctuation) return known.order;
  }
  const read = { usage, localeMatcher, collation, numeric, caseFirst, sensitivity, ignorePunctuation };
  const { order } = resolve(tags, read);
  // An object may convert to another text next time.
  const isConstant = Object.values(read).every((value) => Object(value) !== value);
  if (isConstant) recent = [{ ...read, names, isList, order }, ...recent].slice(0, RECENT_MAX);
  return order;
}
