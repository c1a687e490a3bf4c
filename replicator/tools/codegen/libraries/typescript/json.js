/** JSON with exact integers: those beyond 2^53, which `JSON.parse` would round, are bigints. */

const NUMBER_OR_TEXT = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?/g;

/** Returns a random prefix for strings that stand for bigints while `JSON` converts a value. */
const newMark = () => `int:${crypto.randomUUID?.() ?? Math.random()}:`;

/** @param {string} text */
export function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const mark = newMark();
  const isLong = (/** @type {string} */ token) => /^-?\d{16,}$/.test(token) && !Number.isSafeInteger(Number(token));
  const marked = text.replace(NUMBER_OR_TEXT, (token) => (isLong(token) ? `"${mark}${token}"` : token));
  return JSON.parse(marked, (_, value) =>
    typeof value === "string" && value.startsWith(mark) ? BigInt(value.slice(mark.length)) : value,
  );
}

/** @param {unknown} value */
export function stringify(value) {
  const mark = newMark();
  const text = JSON.stringify(value, (_, item) => {
    if (typeof item === "bigint") return `${mark}${item}`;
    if (item instanceof Uint8Array) return Array.from(item);
    if (typeof item === "number" && Number.isInteger(item) && !Number.isSafeInteger(item) && Math.abs(item) < 2 ** 64) {
      throw new RangeError(`${item} may have been rounded: give integers beyond 2^53 as a bigint, ${BigInt(item)}n`);
    }
    return item;
  });
  return text.includes(mark) ? text.replace(new RegExp(`"${mark}(-?\\d+)"`, "g"), "$1") : text;
}
