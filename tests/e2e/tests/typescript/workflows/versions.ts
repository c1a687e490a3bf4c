// Steps in two versions: before and after the migration in versions.test.ts.

import { sql, t } from "replicator";
import type { WorkflowContext } from "replicator/workflows";

const ids = Array.from({ length: 1_000 }, (_, id) => id + 2);
/** Gives a statement the new names. */
const named = (isNew: boolean, text: string, ...values: unknown[]) =>
  sql.unsafe(isNew ? text.replace(/prices|fees|cents/g, "new_$&") : text, values);

export const versions: Record<string, (isNew: boolean, cx: WorkflowContext) => unknown> = {
  reorderedLoop(isNew) {
    for (const id of ids) named(isNew, "insert into prices (id, cents) values (?, ?)", id, 2 * id).run();
    const read = (id) => named(isNew, "select cents from prices where id = ?", id).one(t.int);
    return (isNew ? [...ids.slice(1), ids[0]] : ids).map(read).slice(0, 2);
  },
  twoWrites(isNew) {
    for (const id of ids) {
      named(isNew, "update prices set cents = ?", id).run();
      named(isNew, "update prices set cents = cents + ?", isNew ? -id : id).run();
    }
    return "written";
  },
  twoReads(isNew) {
    const read = (column) => named(isNew, `select ${column} from fees`).one(t.int);
    return (isNew ? ["tax", "id"] : ["id", "tax"]).map(read);
  },
  untyped: (isNew) => named(isNew, "select fees.tax from fees").one(),
  allTypes: () =>
    sql`select null a, null b, null c, null d, 1 e, '[{"f":null}]' description`.one({
      a: t.int.optional(),
      b: t.int.nullable().optional(),
      c: t.union(t.string, t.int.optional()),
      d: t.json,
      e: t.bigint,
      description: t.list(t.object({ f: t.int.optional(), g: t.int.nullable() })),
    }).description,
  edgeValues() {
    const { a, b, c, d, e } = sql`select 1.0 a, -0.0 b, 9007199254740993 c, x'00ff' d, 0.1 e`.one({
      a: t.union(t.boolean, t.number),
      b: t.number,
      c: t.bigint,
      d: t.bytes,
      e: t.number,
    });
    return `${[typeof a, 1 / b, c, d, e]}`;
  },
  addedOptional: (isNew) => sql`select 1 a, 2 b`.one({ a: t.int, ...(isNew && { b: t.int.optional() }) }),
  addedNullable: (isNew) => sql`select 1 a, 2 b`.one({ a: t.int, ...(isNew && { b: t.int.nullable() }) }),
  renamedOptional: (isNew) => sql`select 1 a, 2 b`.one({ [isNew ? "b" : "a"]: t.int.optional() }),
  retyped: (isNew) =>
    sql`select null a, '{}' b, 1 c union all select 1, '[]', 2`
      .all(isNew ? { a: t.bigint.optional(), b: t.json } : { a: t.int.nullable(), b: t.string, c: t.int })
      .map((row) => `${typeof row.a} ${typeof row.b} ${"c" in row}`),
  swappedWrites(isNew) {
    for (const id of ids)
      for (const table of isNew ? ["fees", "prices"] : ["prices", "fees"])
        named(isNew, `update ${table} set tax = ?`, isNew ? -id : id).run();
    return "written";
  },
  otherTable: (isNew) => sql.unsafe(`select count(*) from ${isNew ? "new_fees" : "notes"}`).one(t.int),
  swappedTables: (isNew) =>
    (isNew ? ["fees", "prices"] : ["prices", "fees"]).map((table) =>
      named(isNew, `select tax from ${table}`).one(t.int),
    ),
  async swappedSteps(isNew, cx) {
    for (const cents of isNew ? [2, 1] : [1, 2]) {
      named(isNew, "insert into prices (cents) values (?)", cents).run();
      await cx.sleep(1);
    }
  },
};
