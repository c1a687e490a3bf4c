// A service that uses every part of the engine, for app.test.ts and the end-to-end tests.
import { Refusal, SqlError, configuration, onAnswer, query, request, service, timer, webhook } from "replicator";
import { type FetchInit, type Json, sql, t } from "replicator";

const config = configuration({ greeting: t.string.optional(), draws: t.boolean.optional() });

const Item = t.object("Item", {
  id: t.int,
  name: t.string,
  amount: t.bigint,
  is_open: t.boolean,
  tags: t.list(t.string),
  picture: t.bytes.nullable(),
});
const Added = t.object("Added", { name: t.string });
const Shape = t
  .union(t.object({ kind: t.literal("circle"), radius: t.number }), t.object({ kind: t.literal("dot") }))
  .named("Shape");
const Task = t.object("Task", { id: t.string.optional(), dueAt: t.int.optional(), isDone: t.boolean.optional() });
const Shortage = t.object("Shortage", { missing: t.int });

const note = (text: string) => sql`insert into note values (${text})`.run();

const remind = timer({ text: t.string }, (_, { text }) => {
  note(text);
  if (text === "refused") throw new Refusal("no");
});
const answered = onAnswer({ tag: t.string }, (_, { tag }, answer) => {
  note(`${tag} ${answer.ok ? answer.json(t.object({ n: t.bigint })).n : answer.error} ${answer.header("X-Id")}`);
});

interface Link {
  next?: Link;
  payload: string;
  ballast?: ArrayBuffer;
}

/** Returns a cycle of objects, which reference counts can't free. */
function ring(length: number): Link {
  const first: Link = { payload: "x".repeat(100) };
  first.next = first;
  for (let count = 1; count < length; count++) first.next = { next: first.next, payload: `${count}` };
  return first;
}

let latest = ring(1);
const hoard: Link[] = [];

const depth = (levels: number): number => (levels === 0 ? 0 : 1 + depth(levels - 1));

/** Ways to go wrong. Each adds a note first, which must be undone. */
const faults = {
  exception: () => JSON.parse("{"),
  pending: () => new Promise(() => {}),
  unawaited: () => void Promise.reject(new Error("lost")),
  forgotten: () => void sql`delete from note`,
  shifted: () => sql`select ${1}, ${sql.unsafe("?1, ?3", [2, 3])}`.arrays(),
  forgottenText: () => void sql.unsafe("delete from note"),
  text: () => sql(["select 1"] as unknown as TemplateStringsArray).run(),
  parameter: () => sql`select ${new Date(0) as unknown as string}`.run(),
  omitted: () => sql`select ${undefined as never}`.run(),
  omittedInList: () => sql`select ${sql.list([1, undefined as never])}`.run(),
  omittedInText: () => sql.unsafe("select ?, ?", Array(2)).run(),
  omittedJson: () => sql`select ${sql.json(undefined as never)}`.run(),
  rounded: () => sql`select 9007199254740993 as n`.one({ n: t.int }),
  awaited: async () => await sql`select 1`,
  wrapped: () => Promise.reject(new Error("outer", { cause: new Error("inner") })),
  result: () => "seven",
  recursion: () => depth(Infinity),
};

const Text = { text: t.string, values: t.list(t.json).optional() };

export default service({
  app: "everything",
  accounts: true,
  events: [Added],
  timers: { remind, answered },
  init: () => {
    const { greeting, draws } = config();
    if (greeting) note(greeting);
    if (!draws) return;
    note(new Date().toISOString());
    sql`insert into note values (datetime()), (hex(randomblob(16))), (hex(randomblob(16)))`.run();
    for (const value of [Math.random(), Math.random(), crypto.randomUUID(), crypto.randomUUID()]) note(`${value}`);
  },
  topics: (cx, topic) => topic === "items" || topic === cx.user,
  loggedIn: (cx, profile) => {
    if (!profile.isEmailVerified) throw new Refusal("verify your address");
    note(`${cx.user} is ${profile.name}`);
  },
  connected: (cx) => void note(`connected ${cx.caller?.length}`),
  webhooks: {
    paid: webhook((_, hook) => {
      note(`paid ${hook.field("sum")}`);
      if (hook.parameter("mode") === "test") throw new Refusal({ status: 409, body: "only a test" });
      return { json: { method: hook.method } };
    }),
    respond: webhook((_, hook) => {
      const response = (0, eval)(`(${hook.text()})`);
      if (hook.parameter("refuse")) throw new Refusal(response);
      return response;
    }),
  },
  methods: {
    add: request(
      { name: t.string.min(1).max(20), amount: t.bigint.optional(), picture: t.bytes.optional() },
      Item,
      (cx, { name, amount = 0n, picture }) => {
        cx.emit("items", Added, { name });
        try {
          return sql`insert into item (name, amount, tags, picture)
            values (${name}, ${amount}, ${sql.json([name])}, ${picture ?? null}) returning *`.one(Item);
        } catch (error) {
          throw error instanceof SqlError && error.isConstraint ? new Refusal(`${name} exists`) : error;
        }
      },
    ),
    take: request({ name: t.string, count: t.int }, t.int, async (_, { name, count }) => {
      await Promise.resolve();
      const left = sql`update item set amount = amount - ${count} where name = ${name} returning amount`.one(t.int);
      if (left < 0) throw new Refusal({ missing: -left });
      return left;
    }).fails(Shortage),
    names: query({ among: t.list(t.string).optional() }, t.list(t.string), (_, { among }) => {
      const filter = among ? sql`where name in (${sql.list(among)})` : sql``;
      return sql`select name from item ${filter} order by name`.all(t.string);
    }),
    raw: query({}, t.json, () => sql`select name, amount from item`.all().map((row) => `${typeof row.amount}`)),
    nested: query({ json: t.string }, t.union(Task, t.string), (_, { json }) =>
      sql`select json_array(json(${json}))`.one(t.list(t.union(Task, t.string)))[0],
    ),
    notes: query({}, t.list(t.string), () => sql`select text from note`.all(t.string)),
    echo: query({ shape: Shape.nullable(), any: t.json }, t.json, (_, args) => args),
    run_text: request(Text, t.json, (_, { text, values }) => sql.unsafe(text, values).arrays() as Json),
    read_text: query(Text, t.json, (_, { text, values }) => sql`${sql.unsafe(text, values)} limit ${2}`.all() as Json),
    write_in_query: query({}, t.int, () => note("never")),
    fail: request({ how: t.string }, t.int, (_, { how }) => {
      note(how);
      return (faults[how as keyof typeof faults]() ?? 0) as number;
    }),
    roll: query({}, t.list(t.number), () => [Math.random(), sql`select random() >> 12`.one(t.int)]),
    nest: query({ levels: t.int }, t.int, (_, { levels }) => depth(levels)),
    world: request({}, t.object({ now: t.int, random: t.number, user: t.string.nullable() }), (cx) => ({
      now: Date.now(),
      random: Math.random(),
      user: cx.user,
    })),
    remind: request({ text: t.string, period_ms: t.int.optional() }, t.string, (cx, { text, period_ms }) =>
      period_ms ? cx.every(period_ms, remind, { text }) : cx.after(60_000, remind, { text }),
    ),
    remind_at: request({ schedule: t.string }, t.string, (cx, { schedule }) => cx.at(schedule, remind, { text: "due" })),
    cancel: request({ id: t.string }, t.boolean, (cx, { id }) => cx.cancel(id)),
    send: request({ text: t.string }, (cx, { text }) => {
      const headers = { authorization: "Bearer {secret:key}", title: text };
      cx.fetch({ url: "https://mail.example/send", headers, json: { text } }, answered, { tag: "mail" });
    }),
    send_as: request({ how: t.string, text: t.string }, (cx, { how, text }) => {
      cx.fetch(REQUESTS[how](text), answered, { tag: how });
    }),
    /** Makes a cycle that dies with the call, one that dies with the next call, and `kept` that never die. */
    churn: request({ length: t.int.min(1).max(10_000), kept: t.int.max(10_000) }, t.int, (_, { length, kept }) => {
      ring(length);
      latest = ring(length);
      for (let count = 0; count < kept; count++) hoard.push(ring(1));
      return hoard.length + latest.payload.length - 100;
    }),
    /** Like `churn`, with 4 MiB in each of the two cycles. */
    waste: request({}, () => {
      latest = ring(2);
      for (const link of [ring(2), latest]) link.ballast = new ArrayBuffer(4 << 20);
    }),
    hoard_is_whole: query({ from: t.int, to: t.int }, t.boolean, (_, { from, to }) =>
      hoard.slice(from, to).every((link) => link.next === link && link.payload.length === 100),
    ),
  },
});

const KEY = "{secret:key}";
const MAIL = "https://mail.example/";
const BOT = `${MAIL}bot${KEY}`;

/** Requests to other servers with a user's text. */
const REQUESTS: Record<string, (text: string) => FetchInit> = {
  url: (url) => ({ url }),
  constant: () => ({ url: BOT }),
  announced: (text) => ({ url: `${BOT}/${text}`, secretsIn: [":url"] }),
  header: (text) => ({ url: MAIL, headers: { authorization: `Bearer ${text}` } }),
  interned: (text) => ({ url: MAIL, form: { to: [KEY, ...Object.keys({ [KEY]: 1, [text]: 2 })] } }),
  json: (text) => ({ url: MAIL, json: [{ key: KEY }, { key: text }], secretsIn: ["key"] }),
  list: (text) => ({ url: MAIL, form: { to: [KEY, text], cc: undefined } }),
  pairs: (text) => ({ url: MAIL, form: [KEY, text].map((value) => ["to", value]) }),
  parameters: (text) => ({ url: MAIL, body: new URLSearchParams({ key: KEY, text }) }),
  query: (text) => ({ url: new URL(MAIL), query: new URLSearchParams(text) }),
  parsed: (text) => ({ url: MAIL, form: JSON.parse(text) }),
  btoa: () => ({ url: MAIL, headers: { authorization: `Basic ${btoa("api:{secret:key}")}` } }),
};
