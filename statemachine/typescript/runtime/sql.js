// The tag `sql` (src/statement.rs), and advice for habits from other libraries.

import { engine } from "./engine.js";
import { SqlError } from "./errors.js";

export const sql = Object.assign(engine.sql, { list: engine.sqlList, json: engine.sqlJson, unsafe: engine.sqlUnsafe });

// Elsewhere a statement is a promise or an array of its rows. Here such a use would silently give undefined.
for (const name of ["then", "length", "0", "rows", "map", "forEach", Symbol.iterator]) {
  Object.defineProperty(Object.getPrototypeOf(sql``), name, {
    get() {
      throw new TypeError("sql`…` is a statement that hasn't run: add .all(), .one(), .first() or .run()");
    },
  });
}

/** @type {(message: string, isConstraint: boolean, code: string) => SqlError} */
export function sqlError(message, isConstraint, code) {
  const advice = message.startsWith('near "?"') ? "; ${…} is a value, unless it is a fragment made by sql`…`" : "";
  return new SqlError(message + advice, isConstraint, code);
}
