// The look-up of app.ts through Drizzle. `laboratory tables` adds the manual's driver as db.ts.
import { eq } from "drizzle-orm";
import { integer, sqliteTable } from "drizzle-orm/sqlite-core";
import { query, service, t } from "replicator";
import { db } from "./db.ts";

const orders = sqliteTable("orders", { id: integer().primaryKey(), cents: integer().notNull() });

const amount = query({ id: t.int }, t.int, async (_, { id }) => {
  const order = await db.select().from(orders).where(eq(orders.id, id)).get();
  return order!.cents;
});

export default service({ app: "orders", methods: { amount } });
