// Methods that use Drizzle: as a builder of texts, and with its asynchronous proxy driver, which existing services have.
// New services take ../drizzle/db.ts.
import { eq, relations } from "drizzle-orm";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { drizzle } from "drizzle-orm/sqlite-proxy";
import { query, request, sql, t } from "replicator";

const author = sqliteTable("author", { id: integer().primaryKey(), name: text().notNull() });
const book = sqliteTable("book", { id: integer().primaryKey(), authorId: integer("author_id"), name: text() });
const links = relations(book, ({ one }) => ({
  author: one(author, { fields: [book.authorId], references: [author.id] }),
}));
const schema = { author, book, links };

async function execute(text: string, parameters: unknown[], method: string) {
  const rows = sql.unsafe(text, parameters).arrays();
  return { rows: method === "get" ? rows[0] : rows };
}
const db = drizzle(execute, { schema });

export const methods = {
  add_book: request({ by: t.string, name: t.string }, t.int, async (_, { by, name }) => {
    const known = await db.select().from(author).where(eq(author.name, by)).get();
    const { id } = known ?? (await db.insert(author).values({ name: by }).returning().get());
    await db.insert(book).values({ authorId: id, name });
    return id;
  }),
  joined: query({}, t.json, () => db.select().from(book).innerJoin(author, eq(book.authorId, author.id)).limit(1)),
  related: query({}, t.json, () => db.query.book.findMany({ columns: {}, with: { author: true }, limit: 1 })),
  titles: query({ id: t.int }, t.list(t.string), (_, { id }) => {
    const built = db.select({ name: book.name }).from(book).where(eq(book.authorId, id)).toSQL();
    return sql.unsafe(built.sql, built.params).all(t.string);
  }),
  drizzle_transaction: request({}, () => db.transaction(async () => {})),
};
