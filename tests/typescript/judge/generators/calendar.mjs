// Dates: made from numbers, fields and texts, changed by their setters, and written in each form.

import { VALUES } from "../values.mjs";

const FIELDS = "FullYear Month Date Hours Minutes Seconds Milliseconds";

export const PRELUDE = `
const describe = (date) => [
  ${`${FIELDS} Day Time TimezoneOffset`.split(" ").map((field) => `date.get${field}()`)},
  ...[date.toJSON(), date.toString(), date.toUTCString(), date.toDateString()].map((text) => [text, Date.parse(text)]),
];`;

export const fixedCases = () => ({
  conversions: `return [${VALUES}].map((x) =>
    [x, { [Symbol.toPrimitive]: x }, { [Symbol.toPrimitive]: () => x }].map((y) => attempt(() => +new Date(y))));`,
});

/** @param {import("../random.mjs").Random} random */
export function randomCase(random) {
  const usual = () => random.int(-2, 62);
  const awkward = () => random.word(`NaN Infinity undefined null -0 1.9 -1.9 "7" 99 100 1000 -100000`);
  const fields = (most) => random.list(0, most, () => random.pick(usual, usual, usual, usual, awkward)).join(", ");
  // Against the standard, Node.js accepts a month beyond the range of dates if its days lead back into the range.
  const year = () => random.pick(random.int(1890, 2110), random.int(-401, 401), 1900, 2000, 260000, -260000);
  const padded = (most) => `${random.int(0, most)}`.padStart(random.pick(1, 2, 2, 2, 2), "0");
  const month = () => random.word("Jan feb March Sept DEC");
  const day = () =>
    random.pick(
      `${random.int(1000, 9999)}-${padded(13)}-${padded(32)}`,
      `${random.word("+00 -00 +27")}${random.int(1000, 9999)}-${padded(13)}`,
      `${padded(13)}/${padded(32)}/${year()}`,
      `${random.pick("", "Tue, ")}${padded(32)} ${month()} ${year()}`,
      `${month()} ${padded(32)}, ${year()}`,
    );
  const seconds = () => random.pick("", `:${padded(60)}`, `:${padded(60)}.${random.int(0, 20000)}`);
  const offset = () => `${random.pick("+", "-", " GMT+", " -")}${padded(24)}${random.pick("", ":")}${padded(60)}`;
  const zone = () => random.pick("", "Z", " UTC", " EST", " pm", offset, offset);
  const time = () => `${random.pick("T", " ", " ")}${padded(24)}:${padded(60)}${seconds()}${zone()}`;
  const start = random.pick(
    () => `${random.int(-1e9, 1e9)} * ${random.word("0.001 4001 8640001")}`,
    () => `${random.word("0 8.64e15 -8.64e15 951782400000")} + ${random.int(-1, 1)}`,
    () => `${year()}, ${fields(6)}`,
    () => `Date.UTC(${year()}, ${fields(6)})`,
    () => `"${day()}${random.pick("", time, time)}"`,
    () => `"${day()}${time()}"`,
  );
  const change = () => `date.set${random.pick("", "UTC")}${random.word(FIELDS)}(${fields(4)})`;
  return `const date = new Date(${start});\nreturn [describe(date), ${random.list(1, 3, change)}, describe(date)];`;
}
