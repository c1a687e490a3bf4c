// Methods that use Kysely: as a builder of texts, and with a dialect that runs them.
import { type DatabaseConnection, DummyDriver, type Generated, Kysely } from "kysely";
import { SqliteAdapter, SqliteIntrospector, SqliteQueryCompiler } from "kysely";
import { query, request, sql, t } from "replicator";

const Counts = t.object({ numAffectedRows: t.bigint, insertId: t.bigint });

const connection: DatabaseConnection = {
  executeQuery: async (built) => ({
    rows: sql.unsafe(built.sql, built.parameters).all() as never[],
    ...sql`select changes() as numAffectedRows, last_insert_rowid() as insertId`.one(Counts),
  }),
  async *streamQuery(built) {
    yield this.executeQuery<never>(built);
  },
};

class Driver extends DummyDriver {
  override acquireConnection = async () => connection;
  override beginTransaction = () => Promise.reject(new Error("each request is one transaction"));
}

const db = new Kysely<{ author: { id: Generated<number>; name: string } }>({
  dialect: {
    createDriver: () => new Driver(),
    createAdapter: () => new SqliteAdapter(),
    createIntrospector: (db) => new SqliteIntrospector(db),
    createQueryCompiler: () => new SqliteQueryCompiler(),
  },
});

export const methods = {
  add_author: request({ name: t.string }, t.bigint.optional(), async (_, { name }) => {
    return (await db.insertInto("author").values({ name }).executeTakeFirstOrThrow()).insertId;
  }),
  rename: request({ id: t.int, name: t.string }, t.json, (_, { id, name }) =>
    db.updateTable("author").set({ name }).where("id", "=", id).returningAll().execute(),
  ),
  authors: query({ ids: t.list(t.int) }, t.list(t.string), (_, { ids }) => {
    const built = db.selectFrom("author").select("name").where("id", "in", ids).compile();
    return sql.unsafe(built.sql, built.parameters).all(t.string);
  }),
  kysely_transaction: request({}, () => db.transaction().execute(async () => {})),
};
