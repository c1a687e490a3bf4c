// Adds the globals that browsers and Node.js have and QuickJS lacks. `globals.d.ts` describes them for editors.
//
// None of them keeps a state between calls: the state of a service is in its tables.

import { structuredClone } from "./clone.js";
import { console } from "./console.js";
import { crypto } from "./crypto.js";
import { advice, define, removeMisleading } from "./missing.js";
import { TextDecoder, TextEncoder } from "./text.js";
import { URL, URLSearchParams } from "./url.js";

const globals = { console, crypto, structuredClone, TextDecoder, TextEncoder, URL, URLSearchParams, $advice: advice };
for (const [name, value] of Object.entries(globals)) define(globalThis, name, value);
removeMisleading();
