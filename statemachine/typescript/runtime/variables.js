// Finds the top-level variables that calls have changed. Their values are no part of the state: the next version of the
// module starts without them, and live queries don't follow them.

import { engine } from "./engine.js";
import { Declaration } from "./functions.js";

/** How many values within a variable are compared. Of the others, only the number counts. */
const VALUES_MAX = 500;

/** What each variable contained after the build, or after `init`. @type {Map<string, unknown[]>} */
let remembered = new Map();

/** @type {(file: unknown) => boolean} */
const isForeign = (file) => typeof file === "string" && /^replicator:|node_modules\//.test(file);

/**
 * Returns the first values in an object, after their number. Getters aren't called.
 * @type {(object: object, count: number) => unknown[]}
 */
function contentOf(object, count) {
  if (object instanceof Date) return [object.getTime()];
  if (object instanceof Map || object instanceof Set) return [object.size, ...object.values().take(count)];
  if (Array.isArray(object) || object instanceof Uint8Array) return [object.length, ...object.slice(0, count)];
  // Objects of packages, such as schemas, fill caches of their own.
  const isOwn = !isForeign(Reflect.get(object.constructor ?? Object, "fileName"));
  if (!isOwn || object instanceof Declaration || Object.getPrototypeOf(object) === engine.typePrototype) return [];
  const keys = Object.keys(object);
  return [keys.length, ...keys.slice(0, count).map((key) => Object.getOwnPropertyDescriptor(object, key)?.value)];
}

/**
 * Lists a value and those in it, breadth first.
 * @type {(root: unknown) => unknown[]}
 */
function flatten(root) {
  const values = [root];
  const seen = new Set();
  for (let at = 0; at < values.length && values.length < VALUES_MAX; at++) {
    const value = values[at];
    if (typeof value !== "object" || value === null || seen.has(value)) continue;
    seen.add(value);
    values.push(...contentOf(value, VALUES_MAX - values.length));
  }
  return values;
}

/** @type {() => [string, unknown[]][]} */
function variables() {
  const all = engine.moduleVariables();
  /** @type {[string, unknown[]][]} */
  const own = [];
  for (let at = 0; at < all.length; at += 3) {
    if (!isForeign(all[at])) own.push([`${all[at]}: ${all[at + 1]}`, flatten(all[at + 2])]);
  }
  return own;
}

export function rememberVariables() {
  remembered = new Map(variables());
}

/** @type {() => string[]} */
export function changedVariables() {
  const changed = variables().filter(([name, values]) => {
    const before = remembered.get(name) ?? values;
    return before.length !== values.length || before.some((value, at) => !Object.is(value, values[at]));
  });
  return changed.map(([name]) => name);
}
