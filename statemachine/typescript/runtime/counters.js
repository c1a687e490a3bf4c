// Notices a route's handler that counts in a variable, as a rate limit in Node.js would.
//
// A handler runs in a query, whose changes of memory are discarded, so such a count never rises. Comparing the whole
// heap would cost more than the handler. So only what can hold a count is watched, in the variables that the author's
// functions capture: numbers, collections, and small objects that are empty or have a number.

import { engine } from "./engine.js";
import { libraryOf } from "./variables.js";

/** Above this number of members, only a collection's size is compared, and an object isn't watched. */
const MEMBERS_MAX = 16;

/** The watched values, each with `FILE: NAME` of its variable. @type {{name: string, read: () => unknown}[]} */
const counters = [];

/** Chooses the values to watch. Needs the heap that `recordVariables` has recorded. */
export function findCounters() {
  const prototypes = [Function.prototype, Object.getPrototypeOf(async () => {})];
  const seen = new Set();
  for (const code of prototypes.flatMap((prototype) => engine.recordedInstances(prototype))) {
    if (!isAuthors(code)) continue;
    for (const variable of engine.closure(code)) {
      if (!seen.has(variable.address)) watchVariable(`${engine.definingFile(code)}: ${variable.name}`, variable);
      seen.add(variable.address);
    }
  }
}

/** Whether the author has defined a function, or an object's class. @type {(object: object) => boolean} */
function isAuthors(object) {
  const file = engine.definingFile(object);
  return file !== undefined && !file.startsWith("<") && !libraryOf(file);
}

/** @type {(name: string, variable: import("./engine.js").Variable) => void} */
function watchVariable(name, variable) {
  let value;
  try {
    ({ value } = variable);
  } catch {
    return; // Its declaration was never reached.
  }
  if (typeof value === "number") counters.push({ name, read: () => variable.value });
  else if (typeof value === "object" && value !== null) watchObject(name, value).forEach((it) => watchObject(name, it));
}

/** Returns the members of `object` that may be counters too. @type {(name: string, object: object) => object[]} */
function watchObject(name, object) {
  if (object instanceof Map || object instanceof Set || Array.isArray(object)) {
    const size = Array.isArray(object) ? () => object.length : () => object.size;
    counters.push({ name, read: () => (size() > MEMBERS_MAX ? size() : engine.fingerprint(object)) });
  } else if ([Object.prototype, null].includes(Object.getPrototypeOf(object)) || isAuthors(object)) {
    const keys = Object.keys(object);
    if (keys.length > MEMBERS_MAX) return [];
    const hasNumber = keys.some((key) => typeof Object.getOwnPropertyDescriptor(object, key)?.value === "number");
    if (keys.length === 0 || hasNumber) counters.push({ name, read: () => engine.fingerprint(object) });
    /** @type {object[]} */
    const members = [];
    engine.fingerprint(object, members); // This finds private fields too.
    return members.filter((member) => typeof member === "object" && member !== Object.getPrototypeOf(object));
  }
  return [];
}

/** Returns the watched values, for `checkCounters`. Requests may have changed them since the start. */
export const readCounters = () => counters.map(({ read }) => read());

/** Throws if a watched value differs from `before`. @param {unknown[]} before */
export function checkCounters(before) {
  const changed = counters.find(({ read }, at) => !Object.is(read(), before[at]));
  if (changed) {
    const why = "but a handler's changes of variables are discarded, so they count and cache nothing";
    throw new TypeError(`the handler has changed a variable (${changed.name}), ${why}. Use a table`);
  }
}
