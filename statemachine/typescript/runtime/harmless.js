// The functions that change nothing that outlasts a request, although their instructions don't show that
// (quickjs/effects.c). What they call is checked separately, and so are the tables.

import { engine } from "./engine.js";
import { Refusal, refuse } from "./errors.js";
import { sql } from "./sql.js";

/** @type {(object: object, names: string) => unknown[]} */
const pick = (object, names) => names.split(" ").map((name) => Reflect.get(object, name));

export const harmless = [
  refuse,
  Refusal,
  ...pick(engine, "sql sqlList sqlJson sqlUnsafe user visitor caller findAccount"),
  ...pick(sql``, "one first all arrays json run"),
  Function.prototype[Symbol.hasInstance],
  Date.now,
  ...pick(Math, "abs ceil floor max min round"),
  ...pick(String.prototype, "concat endsWith includes slice startsWith toLowerCase toUpperCase trim"),
  ...pick(Array.prototype, "every find includes join some"),
];
