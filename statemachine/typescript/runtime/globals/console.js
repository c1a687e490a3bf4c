// `console`, which writes to the node's log.

import { native } from "../native.js";
import { format, inspect } from "./inspect.js";

/**
 * Makes a method of `console`. The node's log has one level for modules, so a prefix tells the levels apart.
 * @param {string} prefix
 * @returns {(...values: unknown[]) => void}
 */
function logger(prefix) {
  return (...values) => native.log(prefix + format(values));
}

const log = logger("");

export const console = {
  log,
  info: log,
  debug: log,
  group: log,
  groupCollapsed: log,
  groupEnd() {},
  warn: logger("warning: "),
  error: logger("error: "),
  trace: logger("trace: "),
  dir: (/** @type {unknown} */ value) => log(inspect(value)),
  table: (/** @type {unknown} */ rows) => log(rows),
  /** @type {(condition?: unknown, ...values: unknown[]) => void} */
  assert(condition, ...values) {
    if (!condition) logger(values.length ? "assertion failed: " : "assertion failed")(...values);
  },
};
