// Puts the SQL statements of a run into its journal. A replay returns the recorded rows or error, and executes nothing.
//
// A statement is known by its verb and its first table, as a migration may force its text to change. The recorded rows
// must then fit the declared type. Rows without a type can't be checked, so their statement must stay as it is.

import { current } from "./execution.js";
import { native } from "./native.js";

/** @typedef {import("../types.js").Type} Type */

const LABELS_MAX = 1_000;
/**
 * The labels of statements by their texts, because regular expressions are slow.
 * @type {Map<string, [string, number]>}
 */
const labels = new Map();

/** Returns the verb and the first table, and a hash of the text. @type {(text: string) => [string, number]} */
function labelOf(text) {
  let label = labels.get(text);
  if (!label) {
    const words = text.replace(/'[^']*'|--.*|\/\*[^]*?\*\//g, " ").toLowerCase();
    const table = /\b(?:from|into|update(?:\s+or\s+\w+)?)\s+["`[]?([^\s"`\](),;]+)/.exec(words)?.[1] ?? "";
    label = [`${/\w+/.exec(words)} ${table}`.trim(), native.hash(0, text.replace(/\s+/g, ""))];
    if (labels.size >= LABELS_MAX) labels.clear();
    labels.set(text, label);
  }
  return label;
}

/** Returns why rows don't have a type. @type {(rows: unknown[], type: Type) => string | undefined} */
function findMisfit(rows, type) {
  try {
    for (const row of rows) type.stringify(row);
  } catch (error) {
    // SQLite has infinite numbers, which JSON lacks.
    if (!`${error}`.includes("Infinity")) return Object(error).message;
  }
  return undefined;
}

export function journalStatements() {
  const prototype = Object.getPrototypeOf(native.sqlUnsafe(""));
  for (const name of ["run", "all", "one", "first", "arrays"]) {
    const perform = prototype[name];
    /** @type {(this: object, type?: Type) => unknown} */
    prototype[name] = function (type) {
      const execution = current;
      if (!execution) return perform.call(this, type);
      const { 0: text, 1: parameters } = native.describeSql(this);
      const { 0: words, 1: hash } = labelOf(text);
      const label = name === "run" ? words : `${words}: ${name}${type ? "" : ` untyped #${hash}`}`;
      const result = execution.call(label, (hash ^ parameters) >>> 0, () => perform.call(this, type));
      const rows = name === "all" || name === "arrays" ? result : name === "first" && result === null ? [] : [result];
      execution.rows += rows.length || 1;
      const misfit = type && execution.isReplaying && findMisfit(rows, type);
      if (misfit) throw execution.fail(`the rows that the run has read don't fit: ${misfit}`);
      return result;
    };
  }
}
