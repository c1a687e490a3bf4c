import { type Casing, createTableRelationsHelpers, extractTablesRelationalConfig } from "drizzle-orm";
import { BetterSQLiteSession } from "drizzle-orm/better-sqlite3/session";
import { BaseSQLiteDatabase, SQLiteSyncDialect } from "drizzle-orm/sqlite-core";
import { sql, t } from "replicator";

type RunResult = { changes: number; lastInsertRowid: number | bigint };

const client = {
  prepare: (text: string) => ({
    run: (...values: unknown[]) => ({
      changes: sql.unsafe(text, values).run(),
      lastInsertRowid: sql`select last_insert_rowid()`.one(t.union(t.int, t.bigint)),
    }),
    all: (...values: unknown[]) => sql.unsafe(text, values).all(),
    get: (...values: unknown[]) => sql.unsafe(text, values).first() ?? undefined,
    raw: () => ({
      all: (...values: unknown[]) => sql.unsafe(text, values).arrays(),
      get: (...values: unknown[]) => sql.unsafe(text, values).arrays(1)[0],
    }),
  }),
  transaction() {
    throw new Error("leave out db.transaction: each request is one transaction");
  },
};

export function drizzle<S extends Record<string, unknown>>(config: { schema: S; casing?: Casing }) {
  const { tables, tableNamesMap } = extractTablesRelationalConfig(config.schema, createTableRelationsHelpers);
  const schema = { fullSchema: config.schema, schema: tables, tableNamesMap };
  const dialect = new SQLiteSyncDialect({ casing: config.casing });
  const session = new BetterSQLiteSession(client as never, dialect, schema);
  return new BaseSQLiteDatabase<"sync", RunResult, S>("sync", dialect, session as never, schema as never);
}

export const db = drizzle({ schema: {} }); // `db.query` needs your tables and relations here.
