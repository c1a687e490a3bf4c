// Adds the globals that browsers and Node.js have and QuickJS lacks. `globals.d.ts` describes them for editors.
//
// None of them keeps a state between calls: the state of a service is in its tables.

import { fromAsync } from "./array.js";
import { structuredClone } from "./clone.js";
import { console } from "./console.js";
import { crypto } from "./crypto.js";
import { Date } from "./date.js";
import { Intl } from "./intl/index.js";
import { advice, define, removeMisleading } from "./missing.js";
import { TextDecoder, TextEncoder } from "./text.js";
import { URL, URLSearchParams } from "./url.js";

const globals = { console, crypto, Date, Intl, structuredClone, TextDecoder, TextEncoder, URL, URLSearchParams };
for (const [name, value] of Object.entries(globals)) define(globalThis, name, value);
define(globalThis, "$advice", advice);
define(Array, "fromAsync", fromAsync);
removeMisleading();
