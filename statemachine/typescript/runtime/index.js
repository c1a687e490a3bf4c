// The module "replicator". ../replicator.d.ts documents it.

import "./globals/index.js";

import { engine } from "./engine.js";
import { inspect } from "./globals/inspect.js";
import { advice } from "./globals/missing.js";
import { harmless } from "./harmless.js";
import { begin } from "./service.js";
import { sqlError } from "./sql.js";
import { changedVariables, recordVariables } from "./variables.js";

export { readOnly } from "./admission.js";
export { Cancelled, Refusal, SqlError, refuse } from "./errors.js";
export { onAnswer, query, request, signal, timer, webhook } from "./functions.js";
export { configuration, service } from "./service.js";
export { sql } from "./sql.js";
export { t } from "./types.js";

// With the default of 10 calls, an error deep in a package would lack the author's line.
Object.assign(Error, { stackTraceLimit: 40 });

// The hooks that the engine uses.
Object.assign(engine, {
  advice,
  begin,
  changedVariables,
  harmless,
  recordVariables,
  sqlError,
  toPromise: Promise.resolve.bind(Promise),
  /** @type {(value: unknown) => string} */
  inspect: (value) => (typeof value === "string" ? JSON.stringify(value) : inspect(value)),
});
