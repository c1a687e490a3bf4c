// Puts the SQL statements of a run into its journal. A replay returns the recorded rows or error, and executes nothing.
//
// A statement is known by its verb and its first table, as a migration may force its text to change. The recorded rows
// are read with the declared type. Rows without a type can't be checked, so their statement must stay as it is.

import { t } from "../types.js";
import { current } from "./execution.js";
import { findFormer, textOf } from "./migrated.js";
import { native } from "./native.js";
import { asPlain } from "./values.js";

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

/** Returns the verb and the first table, and a hash of the other text. @type {(text: string) => [string, number]} */
function labelOf(text) {
  let label = labels.get(text);
  if (!label) {
    const words = text.replace(/'[^']*'|--.*|\/\*[^]*?\*\//g, " ").toLowerCase();
    const table = /\b(?:from|into|update(?:\s+or\s+\w+)?)\s+["`[]?([^\s"`\](),;]+)/.exec(words)?.[1] ?? "";
    const rest = text.replace(/\w+/g, (word) => (word.toLowerCase() === table ? "?" : word)).replace(/\s+/g, "");
    label = [`${/\w+/.exec(words)} ${table}`.trim(), native.hash(0, rest)];
    if (labels.size >= LABELS_MAX) labels.clear();
    labels.set(text, label);
  }
  return label;
}

/** @type {<T>(execution: Execution, label: string, hash: number, perform: () => T) => T} */
function callStatement(execution, label, hash, perform) {
  const { replaying } = execution;
  const next = replaying?.next;
  if (!next || (next[0] === label && next[1] === hash)) return execution.call(label, hash, perform);
  const [known, key] = [(replaying.formerStatements ??= new Map()), `${textOf(hash)} ${label}`];
  if (!known.has(key)) known.set(key, findFormer(replaying.unmatched, label, hash));
  const former = known.get(key);
  if (!former) return execution.call(label, hash, perform);
  const { spares } = former;
  let formerHash = former.text + (hash >>> 0);
  while (spares.length > 0 && replaying.findEqual(former.label, formerHash) === undefined) formerHash = spares.pop();
  return execution.call(label, hash, perform, former.label, formerHash);
}

/** @type {(execution: Execution, record: unknown[][], type: Type) => unknown[]} */
function readRows(execution, record, type) {
  try {
    execution.dropped?.checkRows(record, type);
    return native.readRows(record, type);
  } catch (error) {
    throw execution.fail(`the rows that the run has read don't fit: ${Object(error).message}`);
  }
}

export function journalStatements() {
  const prototype = Object.getPrototypeOf(native.sqlUnsafe(""));
  for (const name of ["run", "all", "one", "first", "arrays"]) {
    const perform = prototype[name];
    const [takesType, isList] = [name !== "run" && name !== "arrays", name === "all" || name === "arrays"];
    /** @type {(this: object, type?: Type) => unknown} */
    prototype[name] = function (type) {
      const execution = current;
      if (!execution) return perform.call(this, type);
      const { 0: text, 1: parameters } = native.describeSql(this);
      const { 0: words, 1: hash } = labelOf(text);
      const isTyped = takesType && type;
      const label = name === "run" ? words : `${words}: ${name}${isTyped ? "" : ` untyped #${hash}`}`;
      const execute = () => (isTyped ? asPlain(native.recordRows(this, type, name)) : perform.call(this, type));
      let result = callStatement(execution, label, (hash % TEXT_HASHES) * PARAMETER_HASHES + parameters, execute);
      if (isTyped) {
        const rows = readRows(execution, result, type);
        result = isList ? rows : rows.length > 0 ? rows[0] : null;
      }
      execution.rows += (isList && result.length) || 1;
      return result;
    };
  }
  const { json } = prototype;
  /** @type {(this: { all(type: Type): unknown[] }, type?: Type) => string} */
  prototype.json = function (type) {
    return current && type ? t.list(type).stringify(this.all(type)) : json.call(this, type);
  };
}
