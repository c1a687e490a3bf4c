// Reads the patterns of dates, in the notation of Unicode's standard UTS 35.
//
// In the pattern `d 'de' MMMM`, each run of a letter is a field, whose length gives its width. A skeleton such as
// `MMMMd` has only the fields: it says what to show, and leaves the order and the words to the locale.

/**
 * The fields of a pattern or a skeleton by their types, such as `{ month: "MMMM" }`.
 * @typedef {Record<string, string>} Fields
 */

/** The type of each letter. `c` and `L` are names that stand alone. @type {Record<string, string>} */
export const TYPES = {};
const LETTERS = Object.entries({
  era: "G",
  year: "yY",
  month: "ML",
  weekday: "Ece",
  day: "d",
  dayPeriod: "Ba",
  hour: "HhKk",
  minute: "m",
  second: "s",
  fractionalSecond: "S",
  timeZoneName: "vzO",
});
for (const [type, letters] of LETTERS) for (const letter of letters) TYPES[letter] = type;

/** Returns literal text at even positions, and fields at odd ones. @type {(pattern: string) => string[]} */
export function split(pattern) {
  const items = [""];
  for (const token of pattern.match(/([a-zA-Z])\1*|''|'(?:[^']|'')*'|[^a-zA-Z']+/g) ?? []) {
    if (TYPES[token[0]]) items.push(token, "");
    else items[items.length - 1] += token[0] === "'" ? token.slice(1, -1).replaceAll("''", "'") || "'" : token;
  }
  return items;
}

/** Leaves out AM and PM, which follow from the hour's letter. @type {(items: string[]) => Fields} */
export function fieldsOf(items) {
  /** @type {Fields} */
  const fields = Object.create(null);
  for (let at = 1; at < items.length; at += 2) if (items[at][0] !== "a") fields[TYPES[items[at][0]]] = items[at];
  return fields;
}

/** Returns a letter for each field, whatever its width: `Md` for `MMMMd`. @type {(fields: Fields) => string} */
export function keyOf(fields) {
  let key = "";
  for (const entry of LETTERS) if (fields[entry[0]]) key += entry[1][0];
  return /[hK]/.test(fields.hour ?? "") ? key.replace("H", "h") : key;
}
