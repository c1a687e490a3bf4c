// Adds the globals that browsers and Node.js have and QuickJS lacks. `globals.d.ts` describes them for editors.
//
// None of them keeps a state between calls: the state of a service is in its tables.

import { fromAsync } from "./array.js";
import { structuredClone } from "./clone.js";
import { console } from "./console.js";
import { crypto } from "./crypto/index.js";
import { CryptoKey } from "./crypto/key.js";
import { Date } from "./date.js";
import { Intl } from "./intl/index.js";
import { define, findLack, removeMisleading } from "./missing.js";
import { TextDecoder, TextEncoder } from "./text.js";
import { URL, URLSearchParams } from "./url.js";
import { clearTimeout, fetch, setTimeout } from "./waiting.js";
import * as web from "./web/index.js";
import { setTag } from "./webidl.js";

/** The log's clock. Libraries measure the time between their attempts with it. */
const performance = { timeOrigin: 0, now: () => Date.now() };

Object.values(web).forEach(setTag);
const classes = { ...web, CryptoKey, Date, TextDecoder, TextEncoder, URL, URLSearchParams };
const globals = { ...classes, clearTimeout, console, crypto, fetch, Intl, performance, setTimeout, structuredClone };
for (const [name, value] of Object.entries(globals)) define(globalThis, name, value);
// For `replicator module build`. A global that the service has replaced lacks nothing.
define(globalThis, "$findLacks", (/** @type {string} */ json) => {
  /** @type {[keyof typeof globals, string | null][]} */
  const uses = JSON.parse(json);
  /** @type {(name: keyof typeof globals) => boolean} */
  const isReplaced = (name) => name in globals && Reflect.get(globalThis, name) !== globals[name];
  return JSON.stringify(uses.map(([name, call]) => findLack(name, isReplaced(name) ? null : call)));
});
define(Array, "fromAsync", fromAsync);
Object.defineProperty(Math, "random", { enumerable: false });
removeMisleading();
