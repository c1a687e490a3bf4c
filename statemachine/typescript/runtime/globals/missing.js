// What a service can't use, and what it should use instead.
//
// Missing globals stay undefined, because packages test `typeof process` and then do without. `advice` explains the
// error of a program that uses one anyway, and `findLack` lets the build foresee that error.

import { explainFutileWait } from "./waiting.js";

const CLOCK = "the clock stands still during a call. Date.now() is the log's time, and `module check` reports fuel";

/** Names of missing globals, and the advice for them. @type {[string, string][]} */
const MISSING = [
  ["Temporal", "Use Date. Intl.DateTimeFormat and packages such as Luxon know time zones, and so does cx.at()"],
  ["setImmediate", "A call can't wait. Use cx.after(), which calls a timer of the service"],
  ["setInterval", "Use cx.every() or cx.at(), which call a timer of the service"],
  ["clearInterval clearImmediate", "Use cx.cancel()"],
  ["XMLHttpRequest", "Use cx.fetch(), which gives the answer to a timer, or fetch() in a workflow()"],
  ["WebSocket EventSource BroadcastChannel", "Clients follow live queries, and the events of cx.emit()"],
  ["process Deno Bun", "A service has no environment. Its settings are its configuration (--app-config)"],
  ["require module exports", "Use import and export"],
  ["__dirname __filename localStorage sessionStorage indexedDB", "A service has no files. Keep its data in tables"],
  ["Buffer", "Use Uint8Array with toBase64(), toHex(), TextEncoder and TextDecoder"],
  ["ReadableStream WritableStream TransformStream", "A call gets and returns whole values. Use Uint8Array"],
  ["CompressionStream DecompressionStream", "The node compresses responses. For other data, use a package like fflate"],
  ["window document navigator location alert", "The service runs on the nodes. Code for browsers belongs to its page"],
  ["global self", "Use globalThis"],
  ["WeakRef FinalizationRegistry", "Results mustn't depend on garbage collections. Use WeakMap, or a plain reference"],
  ["Atomics Worker WebAssembly", "A service runs JavaScript on one thread. Write a service that computes much in Rust"],
];

/** The messages of the methods of `console` that only throw, by callee. @type {Map<string, string>} */
const refused = new Map();

/** The message about the missing member of `Intl` that was read last, and the line that read it. */
let missedInIntl = { message: "", line: "" };

/** Returns the file and line of the innermost call outside of the runtime. @type {(error: Error) => string} */
const lineOf = (error) => /^(?!.*replicator:).*:\d+(?=:\d)/m.exec(`${error.stack}`)?.[0] ?? "";

/**
 * Lets `advice` name the cause if the line goes on to call the member. QuickJS itself says only "not a function".
 * @type {(message: string) => void}
 */
export function noteMissingFromIntl(message) {
  missedInIntl = { message, line: lineOf(new Error()) };
}

/**
 * Says what to use instead, if an error comes from a missing global.
 * @param {unknown} error
 * @returns {string | undefined}
 */
export function advice(error) {
  if (error instanceof TypeError && missedInIntl.line && missedInIntl.line === lineOf(error)) {
    return missedInIntl.message.replace("the", "The");
  }
  const name = error instanceof ReferenceError && /^(\w+) is not defined$/.exec(error.message)?.[1];
  return name ? adviceFor(name) : undefined;
}

/** @type {(name: string) => string | undefined} */
const adviceFor = (name) => MISSING.find(([names]) => names.split(" ").includes(name))?.[1];

/** @typedef {{ isUndefined: boolean, message: string }} Lack */

/**
 * Says why a use of the global `name` always throws, if it does. `call` is the callee, such as `console.time`.
 * @type {(name: string, call: string | null) => Lack | undefined}
 */
export function findLack(name, call) {
  if (!(name in globalThis)) {
    const instead = adviceFor(name) ?? "Import it, or use a global of docs/guide/typescript.md#packages-and-globals";
    return { isUndefined: true, message: `${name} is not defined in a service. ${instead}` };
  }
  const message = call && (refused.get(call) ?? explainFutileWait(call));
  return message ? { isUndefined: false, message } : undefined;
}

/** Removes the built-ins of QuickJS that answer differently from browsers, or makes them throw. */
export function removeMisleading() {
  for (const name of ["WeakRef", "FinalizationRegistry"]) Reflect.deleteProperty(globalThis, name);
  for (const name of ["time", "timeLog", "timeEnd"]) refuseInConsole(name, CLOCK);
  for (const name of ["count", "countReset"]) refuseInConsole(name, "a service counts in its tables");
}

/**
 * Gives `console` a method that throws.
 * @type {(name: string, why: string) => void}
 */
function refuseInConsole(name, why) {
  const message = `${name}() isn't available: ${why}`;
  refused.set(`console.${name}`, `console.${message}`);
  define(console, name, () => {
    throw new TypeError(message);
  });
}

/**
 * Sets a property that loops don't see, like those of the built-ins.
 * @type {(owner: object, name: PropertyKey, value: unknown) => void}
 */
export function define(owner, name, value) {
  Object.defineProperty(owner, name, { value, writable: true, configurable: true });
}
