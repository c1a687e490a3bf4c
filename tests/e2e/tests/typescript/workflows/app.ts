import { type WorkflowContext, query, refuse, request, service, signal, sql, t, workflow } from "replicator";

import { program } from "./program.mjs";

const number = signal("number", t.int);
const note = (text: unknown) => void sql`insert into notes values (${String(text)})`.run();
const URL = "https://a.example/";
let cached = false;

const random = workflow({ seed: t.int, depth: t.int }, t.string, (cx, { seed, depth }) => {
  const count = () => sql`select count(*) from notes`.one(t.int);
  const waitFor = (timeoutMs) => cx.waitFor(number, { timeoutMs });
  const run = (seed, depth) => cx.run(random, { seed, depth });
  return program({ now: Date.now, count, note, sleep: cx.sleep, setTimeout, fetch, waitFor, run }, seed, depth);
});

const scripts: Record<string, (cx: WorkflowContext, text: string) => Promise<unknown>> = {
  async stable(cx) {
    const row = sql`select x'00ff' bytes, 1e999 infinite, null missing`.one();
    const values = () => `${[...drawn, row.bytes, row.infinite, row.missing]}`;
    const drawn = [Date.now(), Math.random(), crypto.randomUUID()];
    note(values());
    try {
      note(values());
    } catch (error) {
      console.log("once");
      await cx.sleep(1_000);
      return [error.isConstraint, values()];
    }
  },
  signals: async (cx) => [await cx.sleep(1_000).then(() => cx.waitFor(number)), await cx.waitFor(number)],
  parent: (cx, name) => cx.run(scripted, { name, text: "" }).finally(() => note("parent")),
  async compensating(cx) {
    try {
      await fetch(URL, { method: "POST" });
      note("paid");
      await cx.sleep(Infinity);
    } finally {
      await cx.sleep(1_000);
      note("refunded");
    }
  },
  refusing: (cx) => cx.sleep(1).then(() => refuse("sold out")),
  async faulty(cx) {
    await cx.sleep(1);
    note("before");
    note("taken");
  },
  async caching(cx) {
    if (!cached) await fetch(URL).catch(() => {});
    cached = true;
    await cx.sleep(1_000);
  },
  async endless(cx) {
    for (;;) await cx.sleep(sql`select hex(zeroblob(300000))`.one(t.string).length);
  },
  stuck: () => new Promise(() => {}),
  streaming: async () => (await fetch(URL)).body.getReader(),
  aborting: (_, method) =>
    fetch(URL, { method, signal: AbortSignal.timeout(1_000) }).then(({ status }) => status, String),
  authorized: (_, key) => fetch(URL, { headers: { authorization: `Bearer ${key}` } }).catch(String),
};

const Script = { name: t.string, text: t.string };
const scripted = workflow(Script, t.json, async (cx, { name, text }) => (await scripts[name](cx, text)) ?? null);

export default service({
  app: "workflows",
  workflows: { random, scripted },
  methods: {
    begin_random: request({ seed: t.int }, (cx, { seed }) => void cx.start(random, { seed, depth: 4 }, { id: "root" })),
    begin: request(Script, (cx, script) => {
      cx.start(scripted, script, { id: "it" });
      if (script.text === "refuse") refuse("no");
    }),
    tell: request({ id: t.string, value: t.int }, t.boolean, (cx, { id, value }) => cx.signal(id, number, value)),
    cancel: request({}, t.boolean, (cx) => cx.cancelRun("it")),
    find: query({ id: t.string }, t.json, (cx, { id }) => cx.findRun(random, id) ?? cx.findRun(scripted, id)),
    notes: query({}, t.list(t.string), () => sql`select text from notes order by rowid`.all(t.string)),
  },
});
