// Reads rows as JSON, and compares that with the JSON of the same rows as objects.
import { type Type, query, request, service, sql, t } from "replicator";
import { workflow } from "replicator/workflows";

const VALUES = [
  "0",
  "1",
  "-7",
  "9007199254740991",
  "9007199254740992",
  "-9223372036854775808",
  "2.0",
  "0.1",
  "9e999",
  "null",
  "''",
  "'open'",
  `'a "b" \\ ' || char(10, 0, 228, 128512)`,
  "cast(x'ff' as text)",
  "x'00ff'",
  "'[1, 2]'",
  `jsonb('{"a": null}')`,
];
const TYPES: Type<unknown>[] = [
  t.int,
  t.int.min(0).max(1),
  t.number,
  t.bigint,
  t.boolean,
  t.string,
  t.string.min(1).max(4),
  t.string.nullable(),
  t.string.optional(),
  t.enum("open"),
  t.bytes,
  t.json,
  t.list(t.int),
  t.union(t.int, t.string),
];

function attempt(action: () => string): string {
  try {
    return action();
  } catch (error) {
    return String(error);
  }
}

const differences = query({}, t.list(t.string), () =>
  VALUES.flatMap((value) =>
    TYPES.flatMap((type) => {
      const rows = sql.unsafe(`select ${value} as a, 5 as b_c, ${value} as d union all select ${value}, 6, ${value}`);
      const row = t.object({ a: type, bC: t.int, absent: t.int.optional(), d: type });
      const cases = [[rows, row] as const, [sql.unsafe(`select ${value}`), type] as const, [rows, type] as const];
      return cases.flatMap(([statement, kind]) => {
        const expected = attempt(() => t.list(kind as Type<unknown>).stringify(statement.all(kind as Type<unknown>)));
        const json = attempt(() => statement.json(kind));
        return json === expected ? [] : [`${value}: ${json} in place of ${expected}`];
      });
    }),
  ),
);
const texts = query({}, t.string, () => sql`select id, text from ticket`.json({ id: t.int, text: t.string }));
const copy = workflow({}, async (cx) => {
  const json = sql`select text from ticket`.json(t.string);
  await cx.sleep(1_000);
  sql`insert into ticket (text) values (${json})`.run();
});
const begin = request({}, (cx) => void cx.start(copy, {}));

export default service({ app: "rows", methods: { differences, texts, begin }, workflows: { copy } });
