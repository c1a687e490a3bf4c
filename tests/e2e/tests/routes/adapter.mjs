// Stands in for the module "replicator" on Node.js, with Hono's server and better-sqlite3. Requests must not overlap.

import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";

import { serve } from "@hono/node-server";
import Database from "better-sqlite3";

const database = new Database(":memory:");
database.exec(readFileSync("migrations/001_notes.sql", "utf8"));

export const t = { int: 1, string: 1, bytes: 1 };
export const service = (definition) => definition;

export function sql(parts, ...given) {
  const [statement, values] = [database.prepare(parts.join("?")), given.map((value) => value ?? null)];
  const all = (type) => statement.pluck(type === 1).all(values);
  return { all, run: () => statement.run(values).changes, first: (type) => all(type)[0], one: (type) => all(type)[0] };
}

/** Serves routes on a free port, and returns their URL. */
export function listen(routes) {
  async function fetch(request) {
    let keepsChanges = false;
    database.exec("begin");
    const response = await routes.fetch(request, {
      hashPassword: (password) => password,
      checkPassword: (password, hash) => password === hash,
      newToken: () => randomBytes(32).toString("base64url"),
      keepChanges: () => (keepsChanges = true),
    });
    database.exec(response.status < 400 || keepsChanges ? "commit" : "rollback");
    return response;
  }
  const options = { fetch, hostname: "127.0.0.1", port: 0, overrideGlobalObjects: false };
  return new Promise((resolve) => serve(options, ({ port }) => resolve(`http://127.0.0.1:${port}`)));
}
