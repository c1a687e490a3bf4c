// Hashes the arguments of a function of `cx`, so that a replay can tell its calls apart.
//
// A value follows its timer, workflow, signal or type, and counts only with what that declares.

import { Declaration } from "../functions.js";
import { URLSearchParams } from "../globals/url.js";
import { Headers } from "../globals/web/headers.js";
import { native } from "./native.js";

/** @import { Type } from "../types.js" */

/** Converts the parts of a request that JSON would lose, or write slowly. @type {(key: string, value: unknown) => unknown} */
function replace(_, value) {
  if (value instanceof Map || value instanceof URLSearchParams || value instanceof Headers) return [...value];
  return value instanceof Uint8Array ? value.toBase64() : typeof value === "bigint" ? `${value}` : value;
}

/** Leaves out what a new version may change: the order of the arguments, and those without a value.
 * @type {(declaration: Declaration, args: Record<string, unknown>) => string} */
function argumentsText(declaration, args) {
  const { fields = {} } = declaration.args.description;
  const given = Object.keys(fields).filter((name) => args[name] !== undefined && args[name] !== null);
  return given
    .sort()
    .map((name) => name + fields[name].stringify(args[name]))
    .join();
}

/** Returns the type that a type or a signal stands for. @type {(value: unknown) => Type | undefined} */
const typeOf = (value) => [Object(value), Object(value).type].find((type) => typeof type?.stringify === "function");

/** @type {(value: unknown, before: unknown) => string} */
function describe(value, before) {
  if (value instanceof Declaration || typeOf(value)) return `${Object(value).name}`;
  if (before instanceof Declaration) return argumentsText(before, Object(value));
  return typeOf(before)?.stringify(value) ?? JSON.stringify(value, replace);
}

/** @type {(args: unknown[]) => number} */
export function hashOf(args) {
  try {
    return native.hash(
      0,
      args
        .map((value, at) => describe(value, args[at - 1]))
        .join("\n")
        .trimEnd(),
    );
  } catch {
    // The call itself says what is wrong with its arguments.
    return 0;
  }
}
