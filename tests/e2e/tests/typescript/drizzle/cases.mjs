// Uses of Drizzle that must give the same result in a service as on better-sqlite3. Each gets a fresh database.
import { avg, count, desc, eq, gt, inArray, like, relations, sql, sum } from "drizzle-orm";
import { alias, integer, real, sqliteTable, text, union } from "drizzle-orm/sqlite-core";

const author = sqliteTable("author", {
  id: integer().primaryKey(),
  name: text().notNull(),
  isAlive: integer({ mode: "boolean" }).notNull().default(false),
});
const book = sqliteTable("book", {
  id: integer().primaryKey(),
  authorId: integer(),
  name: text().notNull(),
  price: real(),
  tags: text({ mode: "json" }),
  printedAt: integer({ mode: "timestamp" }),
});
const books = relations(author, ({ many }) => ({ books: many(book) }));
const writer = relations(book, ({ one }) => ({
  author: one(author, { fields: [book.authorId], references: [author.id] }),
}));
export const config = { schema: { author, book, books, writer }, casing: /** @type {const} */ ("snake_case") };

const byAuthor = eq(book.authorId, author.id);
const ENDLESS = sql`(with recursive n(i) as (select 1 union all select i + 1 from n) select i from n)`;

/** @typedef {import("drizzle-orm/sqlite-core").BaseSQLiteDatabase<"sync", any, typeof config.schema>} Database */
/** @type {Record<string, (db: Database) => unknown>} */
export const cases = {
  all: (db) => db.select().from(book).all(),
  awaited: async (db) => await db.select().from(author).orderBy(desc(author.name)).limit(2).offset(1),
  get: (db) => db.select().from(author).where(eq(author.isAlive, true)).get(),
  getNothing: (db) => db.select().from(author).where(eq(author.id, 9)).get(),
  getStopsAtFirstRow: (db) => db.select({ i: sql`i` }).from(ENDLESS).get(),
  values: (db) => db.select().from(book).where(like(book.name, "%?")).values(),
  emptyList: (db) => db.select().from(book).where(inArray(book.id, [])).all(),
  leftJoin: (db) => db.select().from(author).leftJoin(book, byAuthor).orderBy(author.id, book.id).all(),
  selfJoin(db) {
    const next = alias(book, "next");
    return db.select().from(book).innerJoin(next, gt(next.id, book.id)).orderBy(book.id, next.id).all();
  },
  aggregates: (db) =>
    db.select({ n: count(), sum: sum(book.price), mean: avg(book.price) }).from(book).groupBy(book.authorId).all(),
  count: (db) => db.$count(book, gt(book.price, 8)),
  union: (db) => union(db.select({ name: book.name }).from(book), db.select({ name: author.name }).from(author)).all(),
  commonTable(db) {
    const dear = db.$with("dear").as(db.select().from(book).where(gt(book.price, 7.5)));
    return db.with(dear).select({ name: dear.name }).from(dear).all();
  },
  findMany: (db) => db.query.author.findMany({ with: { books: { orderBy: book.id } } }),
  findFirst: (db) => db.query.book.findFirst({ with: { author: true } }).sync(),
  findNothing: (db) => db.query.book.findFirst({ where: eq(book.id, 9) }),
  rawGet: (db) => db.get(sql`select count(*) as n from book where author_id = ${1}`),
  rawGetNothing: (db) => db.get(sql`select * from book where id = 9`),
  rawAll: (db) => db.all(sql`select * from book`),
  rawValues: (db) => db.values(sql`select id, id, name from author`),
  rawRun: (db) => db.run(sql`update book set price = 1`),
  runWithoutChanges: (db) => [db.run(sql`update book set price = 1`).changes, db.run(sql`select 1`).changes],
  insert: (db) => db.insert(author).values([{ name: "Eliot" }, { id: 70, name: "Woolf" }]),
  insertIgnored: (db) => db.insert(author).values({ name: "Austen" }).onConflictDoNothing().run(),
  insertReturning: (db) =>
    db.insert(book).values({ name: "Zoë 名", tags: { a: [1] }, printedAt: new Date(5_000) }).returning().all(),
  getWritesAllRows: (db) => [db.update(book).set({ price: 2 }).returning().get(), db.select().from(book).all()],
  upsert: (db) =>
    db.insert(author).values({ name: "Smith" }).onConflictDoUpdate({ target: author.name, set: { isAlive: false } }),
  update: (db) => db.update(book).set({ price: 3, tags: undefined }).where(eq(book.authorId, 1)),
  updateNothing: (db) => db.update(book).set({ price: 3 }).where(eq(book.id, 9)),
  delete: (db) => db.delete(book).where(gt(book.id, 1)).run(),
  prepared(db) {
    const find = db.select().from(book).where(eq(book.id, sql.placeholder("id"))).prepare();
    return [find.get({ id: 2 }), find.all({ id: 3 }), find.get({ id: 9 })];
  },
  unique: (db) => db.insert(author).values({ name: "Austen" }),
  primaryKey: (db) => db.insert(author).values({ id: 1, name: "Eliot" }),
  foreignKey: (db) => db.insert(book).values({ authorId: 9, name: "Lost" }).returning().get(),
  notNull: (db) => db.update(book).set({ name: sql`null` }),
  check: (db) => db.update(book).set({ name: "" }),
  raised: (db) => db.delete(book),
  strictType: (db) => db.update(author).set({ isAlive: sql`'maybe'` }),
  wrongRowid: (db) => db.insert(book).values({ id: sql`'x'`, name: "X" }),
  unknownColumn: (db) => db.all(sql`select nope from book`),
};

/**
 * Runs a case, and returns its result or error as text.
 * @type {(db: Database, name: string) => Promise<string>}
 */
export async function describeOutcome(db, name) {
  try {
    return JSON.stringify(await cases[name](db), (_, value) => (value === undefined ? "(undefined)" : value));
  } catch (error) {
    return `${Object(error).code}: ${Object(error).message}`;
  }
}
