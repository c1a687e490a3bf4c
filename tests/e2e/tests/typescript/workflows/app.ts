import { onAnswer, query, refuse, request, service, sql, t, timer } from "replicator";
import { type WorkflowContext, signal, workflow } from "replicator/workflows";

import { versions } from "./versions";

const number = signal("number", t.int);
const note = (text: unknown) => void sql`insert into notes values (${String(text)})`.run();
const nap = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const URL = "https://a.example/";
let [cached, isFirstVersion, counter] = [false, false, 0];

const successor = workflow({}, t.json, (cx) => cx.waitFor(number));
const [mail, ship] = [1, 2].map(() => workflow({}, async () => {}));
const answered = onAnswer({}, () => {});
const timers = { mail: timer({}, () => {}), ship: timer({}, () => {}), answered };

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
      return [error.isConstraint && error.code.startsWith("SQLITE_CONSTRAINT_"), values()];
    }
  },
  signals: async (cx) => [await cx.sleep(1_000).then(() => cx.waitFor(number)), await cx.waitFor(number)],
  parent: (cx, name) => cx.run(scripted, { name, text: "" }),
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
  async unhandled(cx) {
    const branch = cx.sleep(1).then(() => [note("half"), note("half")]);
    await cx.sleep(1_000);
    await branch;
  },
  late: (cx) =>
    Promise.all([fetch(URL, { method: "POST" }), cx.sleep(5).then(() => note("charged")), scripts.refusing(cx, "")]),
  deadline: (cx) => fetch(URL, { method: "POST" }).then(() => Promise.race([nap(86_400_000), cx.sleep(1)])),
  poisoned: (cx) => cx.waitFor(number).then(() => null.length),
  napping: (cx) => cx.sleep(1_000),
  wide: async (cx) =>
    (await Promise.all(Array.from({ length: 300 }, () => cx.run(scripted, { name: "napping", text: "" })))).length,
  async paging(cx) {
    const page = sql`with recursive n(a) as (select 1 union all select a + 1 from n limit 2000) select a, a b from n`;
    for (;;) await cx.sleep(page.all(t.object({ a: t.int, b: t.int })).length);
  },
  again: async (cx) => cx.start(scripted, { name: "again", text: "" }, { id: cx.runId }),
  async insisting() {
    const pay = () => fetch(URL, { method: "POST", headers: { "Idempotency-Key": "1" } });
    return pay().catch(pay).catch(String);
  },
  async listing(cx) {
    // A swap resets the variable, and so reverses the list as a new version might.
    for (const name of isFirstVersion ? ["ann", "bob"] : ["bob", "ann"]) {
      await fetch(URL, { method: "POST", body: name });
      await cx.sleep(1);
    }
  },
  async reminding(cx) {
    const approval = cx.peek(number, { timeoutMs: 5_000 });
    await Promise.race([approval, cx.sleep(1)]);
    await cx.sleep(10_000);
    return await approval;
  },
  async summing(cx, sum) {
    await cx.sleep(sum ? 0 : 1_000);
    const value = await cx.waitFor(number);
    return value ? cx.start(scripted, { name: "summing", text: `${Number(sum) + value}` }, { id: cx.runId }) : sum;
  },
  async importing(cx) {
    for (let row = 0; ; await cx.sleep(1)) for (let left = 2_500; left > 0; left--) note(row++);
  },
  overdue: (cx) => Promise.race([cx.peek(number), "late"]).then(() => cx.peek(number)),
  undoing: (cx) =>
    Promise.all([scripts.refusing(cx, ""), cx.sleep(2_000).then(() => null.length)]).catch(() => cx.sleep(5_000)),
  renamed: (cx) => cx.sleep(1).then(() => cx.start(successor, {}, { id: cx.runId })),
  async expiring(cx) {
    await Promise.race([fetch(URL).then(() => note("charged")), cx.sleep(1)]);
    refuse("late");
  },
  async peeking(cx) {
    const stop = cx.peek(number);
    while (!(await Promise.race([stop, 0]))) await cx.sleep(1_000);
  },
  meddling: async () => sql.unsafe("delete from rsm_runs").run(),
  async brooding(cx) {
    for (;;) await cx.sleep(Array.from({ length: 200_000 }, (_, at) => at).length);
  },
  async migrating(cx, name) {
    const result = await versions[name](!isFirstVersion, cx);
    await cx.sleep(1);
    return result;
  },
  async impatient(cx) {
    cx.undo(() => scripts.aborting(cx, "GET").then(note));
    await cx.sleep(1_000);
  },
  async counting(cx) {
    note(counter++);
    await cx.sleep(1);
  },
  async copying(cx) {
    const { user, sleep, fetch: send } = { ...cx };
    send({ url: URL, method: "POST", body: new Uint8Array(200_000) }, answered, {});
    await sleep(1);
    return [user, await new Response(new Response("text").body).text()];
  },
  async reordering(cx) {
    const ids = {};
    for (const name of isFirstVersion ? ["mail", "ship"] : ["ship", "mail"])
      ids[name] = [
        cx.start({ mail, ship }[name], {}),
        cx.after(1, timers[name], {}),
        cx.fetch({ url: URL, query: new URLSearchParams({ name }) }, answered, {}),
      ];
    console.log(`${ids.mail}`);
    await cx.sleep(1);
    return `${ids.mail}`;
  },
  async reporting(cx) {
    for (const act of [() => null.length, () => sql`select 1`.one(t.string), () => JSON.parse("")]) {
      try {
        act();
      } catch (error) {
        note(error.stack + JSON.stringify(error));
      }
      await cx.sleep(1);
    }
  },
  async startingLate(cx, id) {
    await cx.sleep(1_500);
    cx.start(scripted, { name: "aborting", text: "POST" }, { id });
  },
  stuck: () => new Promise(() => {}),
  streaming: async () => (await fetch(URL)).body.tee(),
  aborting: (_, method) =>
    fetch(URL, { method, signal: AbortSignal.timeout(1_000) }).then(({ status }) => status, String),
  authorized: (_, key) => fetch(URL, { headers: { authorization: `Bearer ${key}` } }).catch(String),
};

const Script = { name: t.string, text: t.string };
const scripted = workflow(Script, t.json, async (cx, { name, text }) => (await scripts[name](cx, text)) ?? null);

export default service({
  app: "workflows",
  workflows: { successor, scripted, mail, ship },
  timers,
  methods: {
    begin: request(Script, (cx, script) => {
      isFirstVersion = true;
      cx.start(scripted, script, { id: "it", again: false });
      if (script.text === "refuse") refuse("no");
    }),
    tell: request({ id: t.string, value: t.int }, t.boolean, (cx, { id, value }) => cx.signal(id, number, value)),
    cancel: request({}, t.boolean, (cx) => cx.cancelRun("it")),
    find: query({ id: t.string }, t.json, (cx, { id }) => cx.findRun(scripted, id)),
    notes: query({}, t.list(t.string), () => sql`select text from notes order by rowid`.all(t.string)),
  },
});
