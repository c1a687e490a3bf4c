// The methods of strings, arrays and collections, with awkward values as arguments.

import { VALUES } from "../values.mjs";

const OF_SEQUENCES = "at includes indexOf lastIndexOf slice";
const OF_STRINGS = `${OF_SEQUENCES} charAt charCodeAt codePointAt concat endsWith isWellFormed normalize replace
  replaceAll split startsWith substr substring toLowerCase toUpperCase toWellFormed trim trimEnd trimStart`;
const OF_TYPED_ARRAYS = `${OF_SEQUENCES} copyWithin fill join reverse toReversed with`;
const OF_ARRAYS = `${OF_TYPED_ARRAYS} concat flat pop push shift splice toSpliced unshift`;
const FUNCTIONS = `Array.from BigInt Boolean JSON.parse JSON.stringify Math.max Math.min Number Number.isInteger
  Object.hasOwn Object.is Object.keys RegExp.escape String String.fromCharCode String.fromCodePoint decodeURIComponent
  encodeURIComponent isNaN parseFloat`;
/** Float16 is missing: against the standard, Node.js finds no negative number in such an array. */
const ELEMENTS = "Int8 Uint8 Uint8Clamped Int16 Uint16 Int32 Uint32 Float32 Float64 BigInt64 BigUint64";

/** Each kind of typed array has code of its own to store, sort and find a value. */
export function fixedCases() {
  const body = (element) => `return [${VALUES}].map((x) => attempt(() => {
    const all = ${element}Array.of("1", x, "-1").sort();
    return [...all, all.indexOf(x), all.lastIndexOf(x), all.includes(x)].join();
  }));`;
  return Object.fromEntries(ELEMENTS.split(" ").map((element) => [element, body(element)]));
}

/** @param {import("../random.mjs").Random} random */
export function randomCase(random) {
  // With few values in a case, searches often find one.
  const chosen = random.list(2, 5, () => random.pick(...VALUES));
  const value = () => random.pick(...chosen, random.int(-3, 5));
  const values = (most) => random.list(0, most, value).join(", ");
  // Against the standard, Node.js breaks the lines of JSON for an indentation between 0 and 1.
  const indent = () => `${value()}`.replace(/^\((0.5|5e-324)\)$/, "1.5");
  const change = (target, names) => `{ const x = ${target}; return [x.${random.word(names)}(${values(3)}), x]; }`;
  const call = () =>
    random.pick(
      () => `"".${random.word(OF_STRINGS)}.call(${value()}, ${values(2)})`,
      () => `("aß,İ" + ${value()} + ${value()}).${random.word(OF_STRINGS)}(${values(2)})`,
      () => change(`[${values(6)}]`, OF_ARRAYS),
      () => change(`${random.word(ELEMENTS)}Array.of("0", "1", "-1", "2")`, OF_TYPED_ARRAYS),
      () => change(`new Set([${values(6)}])`, "add delete has"),
      () => `${random.word(FUNCTIONS)}(${values(3)})`,
      () =>
        `JSON.stringify({ 1: ${value()}, a: [${values(3)}] }, ${random.pick("null", `[${values(3)}]`)}, ${indent()})`,
      () => `Object.entries({ [${value()}]: 1, [${value()}]: 2, [${value()}]: 3, ...${value()} }).slice(0, 9)`,
      () => `${random.word("Object Map")}.groupBy([${values(6)}], (x) => x)`,
      () => `[${values(6)}].filter((x) => typeof x !== "symbol" && typeof x !== "object").sort()`,
      () => `{ switch (${value()}) { case ${value()}: return 1; case ${value()}: return 2; } }`,
    );
  return `return [\n${random.list(4, 4, () => `attempt(() => ${call()}),\n`).join("")}];`;
}
