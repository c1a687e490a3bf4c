// Puts the SQL statements of a run into its journal. A replay returns the recorded rows or error, and executes nothing.
//
// A statement is known by its verb and its first table, as a migration may force its text to change. The recorded rows
// must then fit the declared type. Rows without a type can't be checked, so their statement must stay as it is.

import { current } from "./execution.js";
import { native } from "./native.js";
import { select } from "./tables.js";

/** @import { Execution } from "./execution.js" */
/** @typedef {import("../types.js").Type} Type */

const LABELS_MAX = 1_000;
/** The hash of a call has 32 bits for the parameters, and 20 bits above these for the text. */
const [PARAMETER_HASHES, TEXT_HASHES] = [2 ** 32, 2 ** 20];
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

/**
 * Whether two labels differ only in their tables, of which the `old` one no longer exists.
 * @type {(old: string, label: string) => boolean}
 */
function isRenamed(old, label) {
  const [before, now] = [old, label].map((text) => /^(\w+) (?:main\.)?([^:]+)(.*)/.exec(text));
  if (!before || before[1] !== now?.[1] || before[3] !== now[3]) return false;
  return select("select 1 from pragma_table_info(?)", before[2]).length === 0;
}

/**
 * Returns the label, and the hash of the text, that a statement had when the current stretch was recorded. So the
 * parameters still tell its calls apart after a migration.
 * @type {(execution: Execution, label: string, text: number) => [string, number]}
 */
function findFormer(execution, label, text) {
  const calls = Map.groupBy(execution.unmatchedCalls, (call) => call[0]);
  const former = calls.has(label) ? label : (calls.keys().find((old) => isRenamed(old, label)) ?? label);
  const [only = text, ...others] = new Set(calls.get(former)?.map((call) => call[1] - (call[1] % PARAMETER_HASHES)));
  return [former, others.length > 0 ? text : only];
}

/** @type {<T>(execution: Execution, label: string, text: number, parameters: number, perform: () => T) => T} */
function callStatement(execution, label, text, parameters, perform) {
  const hash = text + parameters;
  if (!execution.isReplaying || execution.expects(label, hash)) return execution.call(label, hash, perform);
  const [known, key] = [(execution.formerStatements ??= new Map()), `${execution.step} ${text} ${label}`];
  if (!known.has(key)) known.set(key, findFormer(execution, label, text));
  const { 0: formerLabel, 1: formerText } = known.get(key);
  return execution.call(formerLabel, hash, perform, formerText + parameters);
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
      const result = callStatement(execution, label, (hash % TEXT_HASHES) * PARAMETER_HASHES, parameters, () =>
        perform.call(this, type),
      );
      const rows = name === "all" || name === "arrays" ? result : name === "first" && result === null ? [] : [result];
      execution.rows += rows.length || 1;
      const misfit = type && execution.isReplaying && findMisfit(rows, type);
      if (misfit) throw execution.fail(`the rows that the run has read don't fit: ${misfit}`);
      return result;
    };
  }
}
