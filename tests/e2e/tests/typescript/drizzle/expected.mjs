// Prints the outcome of each case with Drizzle on better-sqlite3, as JSON.
import { readFileSync } from "node:fs";
import Database from "better-sqlite3";
import { drizzle } from "drizzle-orm/better-sqlite3";
import { cases, config, describeOutcome } from "./cases.mjs";

// As in a service, `last_insert_rowid()` must be 0 at first. So each case opens a copy of the migrated database.
const migration = readFileSync(new URL("migrations/001_books.sql", import.meta.url), "utf8");
const migrated = new Database(":memory:").exec(migration).serialize();

/** @type {Record<string, string>} */
const outcomes = {};
for (const name of Object.keys(cases)) {
  outcomes[name] = await describeOutcome(drizzle(new Database(migrated), config), name);
}
console.log(JSON.stringify(outcomes));
