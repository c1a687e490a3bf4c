// Stands in for the module "replicator" on Node.js, with Hono's server and better-sqlite3. Requests must not overlap.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";

import { serve } from "@hono/node-server";
import Database from "better-sqlite3";
import { HTTPException } from "hono/http-exception";

const database = new Database(":memory:");
database.exec(readFileSync("migrations/001_notes.sql", "utf8"));

const scalar = { nullable: () => scalar };
export const t = { int: scalar, string: scalar, bytes: scalar, object: () => ({ nullable() {} }) };
export const query = (_arguments, _result, method) => method;
export const request = (_arguments, _result, method) => database.transaction(method);
export const service = (definition) => definition;

export function refuse(error) {
  throw new HTTPException(409, { res: Response.json({ error }, { status: 409 }) });
}

export function sql(parts, ...given) {
  const [statement, values] = [database.prepare(parts.join("?")), given.map((value) => value ?? null)];
  const all = (type) => statement.pluck(type === scalar).all(values);
  return { all, run: () => statement.run(values).changes, first: (type) => all(type)[0], one: (type) => all(type)[0] };
}

/** Serves routes on a free port, and returns their URL. */
export function listen(routes) {
  const cx = {
    call: async (method, values) => method({}, values),
    hashPassword: async (password) => password,
    checkPassword: async (password, hash) => password === hash,
    newToken: (token = randomUUID()) => ({ token, hash: token }),
    scope() {}, // The compared requests have no idempotency keys.
    hashToken: (token) => token,
  };
  const fetch = (request) => routes.fetch(request, cx);
  const options = { fetch, hostname: "127.0.0.1", port: 0, overrideGlobalObjects: false };
  return new Promise((resolve) => serve(options, ({ port }) => resolve(`http://127.0.0.1:${port}`)));
}
