// Runs the cases with the manual's driver, and has the manual's example of a prepared statement.
import { eq, sql } from "drizzle-orm";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { query, request, service, t } from "replicator";
import { config, describeOutcome } from "./cases.mjs";
import { db, drizzle } from "./db";

const book = sqliteTable("book", { id: integer().primaryKey(), name: text().notNull() });
const findBook = db.select().from(book).where(eq(book.id, sql.placeholder("id"))).prepare();

const title = query({ id: t.int }, t.string.optional(), (_, { id }) => findBook.get({ id })?.name);

const withSchema = drizzle(config);

export default service({
  app: "drizzle",
  methods: {
    title,
    outcome: request({ name: t.string }, t.string, (_, { name }) => describeOutcome(withSchema, name)),
    transaction: request({}, () => db.transaction(() => {})),
    delete_with_limit: request({}, () => void db.delete(book).orderBy(book.name).limit(1).run()),
    rename: request({ name: t.string }, t.int, (_, { name }) => db.update(book).set({ name }).run().changes),
  },
});
