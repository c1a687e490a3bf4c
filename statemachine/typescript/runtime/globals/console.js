// `console`, whose lines `replicator logs` shows.

import { native } from "../native.js";
import { format, inspect } from "./inspect.js";

/**
 * Makes a method of `console`. A line's prefix gives it its level (docs/reference/guest-abi.md).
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
  debug: logger("debug: "),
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
    if (!condition) logger(values.length ? "error: assertion failed: " : "error: assertion failed")(...values);
  },
};
