// What a service can't use, and what it should use instead.
//
// Missing globals stay undefined, because packages test `typeof process` and then do without. `advice` explains the
// error of a program that uses one anyway.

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
  ["window document navigator location alert", "The service runs on the nodes. Code for browsers belongs to its page"],
  ["global self", "Use globalThis"],
  ["WeakRef FinalizationRegistry", "Results mustn't depend on garbage collections. Use WeakMap, or a plain reference"],
  ["Atomics Worker WebAssembly", "A service runs JavaScript on one thread. Write a service that computes much in Rust"],
];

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
  return MISSING.find(([names]) => name && names.split(" ").includes(name))?.[1];
}

/** Removes the built-ins of QuickJS that answer differently from browsers, or makes them throw. */
export function removeMisleading() {
  for (const name of ["WeakRef", "FinalizationRegistry"]) Reflect.deleteProperty(globalThis, name);
  for (const name of ["time", "timeLog", "timeEnd"]) refuse(console, name, CLOCK);
  for (const name of ["count", "countReset"]) refuse(console, name, "a service counts in its tables");
}

/**
 * Gives `owner` a method that throws.
 * @type {(owner: object, name: string, why: string) => void}
 */
export function refuse(owner, name, why) {
  define(owner, name, () => {
    throw new TypeError(`${name}() isn't available: ${why}`);
  });
}

/**
 * Sets a property that loops don't see, like those of the built-ins.
 * @type {(owner: object, name: PropertyKey, value: unknown) => void}
 */
export function define(owner, name, value) {
  Object.defineProperty(owner, name, { value, writable: true, configurable: true });
}
