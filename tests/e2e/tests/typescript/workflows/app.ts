import {
  Cancelled,
  type WorkflowContext,
  onAnswer,
  query,
  refuse,
  request,
  service,
  signal,
  sql,
  t,
  timer,
  workflow,
} from "replicator";

import { program } from "./program.mjs";
import { versions } from "./versions";

const number = signal("number", t.int);
const note = (text: unknown) => void sql`insert into notes values (${String(text)})`.run();
const nap = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const URL = "https://a.example/";
let [cached, isFirstVersion, counter] = [false, false, 0];

const random = workflow({ seed: t.int, depth: t.int }, t.string, (cx, { seed, depth }) => {
  const count = () => sql`select count(*) from notes`.one(t.int);
  const waitFor = (timeoutMs) => cx.waitFor(number, { timeoutMs });
  const run = (seed, depth) => cx.run(random, { seed, depth });
  return program({ now: Date.now, count, note, sleep: cx.sleep, setTimeout, fetch, waitFor, run }, seed, depth);
});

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
  parent: (cx, name) => cx.run(scripted, { name, text: "" }).finally(() => note("parent")),
  async compensating(cx) {
    try {
      await fetch(URL, { method: "POST" });
      note("paid");
      await cx.sleep(Infinity);
    } finally {
      await cx.run(scripted, { name: "napping", text: "" });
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
  async unhandled(cx) {
    const branch = cx.sleep(1).then(() => [note("half"), note("half")]);
    await cx.sleep(1_000);
    await branch;
  },
  async raced(cx) {
    await Promise.race([cx.sleep(1), cx.sleep(60_000).finally(() => note("lost"))]);
    await fetch(URL);
    await cx.sleep(1_000);
  },
  paying: (cx) =>
    Promise.all([fetch(URL, { method: "POST" }).then(() => note("paid")), cx.waitFor(number)]).finally(() =>
      note("over"),
    ),
  late: (cx, ending) =>
    Promise.all([
      fetch(URL, { method: "POST" }),
      cx.sleep(5).then(() => note("charged")),
      ending && scripts.refusing(cx, ""),
    ]),
  async retrying(cx) {
    const pay = async () => (await fetch(URL, { method: "POST" })).ok || nap(5).then(pay);
    await Promise.all([pay().then(() => note("paid")), cx.waitFor(number)]).finally(() => note("over"));
  },
  branching: (cx) =>
    Promise.all([
      cx.waitFor(number),
      cx.sleep(1_000).finally(() =>
        nap(5)
          .then(() => fetch(URL))
          .then(() => note("clean")),
      ),
    ]),
  delegating: (cx) => fetch(URL).then(() => cx.run(scripted, { name: "napping", text: "" })),
  async deaf(cx) {
    for (;;) await cx.sleep(1_000).catch(() => {});
  },
  any: (cx) => Promise.any([fetch(URL).then(() => cx.sleep(1)), cx.waitFor(number)]),
  outrun: (cx) =>
    Promise.all([
      fetch(URL, { method: "POST" }).then(() => Promise.reject(new Cancelled())),
      cx.sleep(1_000).finally(() => note("clean")),
    ]),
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
  async subscribed(cx, form) {
    const once = form === "reused" && cx.waitFor(number);
    const wrap = { mapped: (wait) => wait.then(String), nested: (wait) => Promise.all([Promise.any([wait])]) }[form];
    const next = () => once || (wrap?.(cx.waitFor(number)) ?? cx.waitFor(number));
    while (!(await Promise.race([cx.sleep(1_000), next()]))) await fetch(URL, { method: "POST" });
  },
  async reminding(cx) {
    const approval = cx.waitFor(number, { timeoutMs: 5_000 });
    await Promise.race([approval, cx.sleep(1)]);
    await cx.sleep(10_000);
    return await approval;
  },
  async batched(cx) {
    for (let batch = 0; batch < 10; batch++)
      await Promise.allSettled([cx.run(scripted, { name: "noting", text: `${batch}` })]);
  },
  noting: (cx, text) => cx.sleep(1_000).then(() => note(text)),
  careless: (cx) => Promise.all([cx.sleep(1_000), cx.sleep(1_000).finally(() => [note("half"), note("half")])]),
  holding: (cx) =>
    Promise.all([scripts.refusing(cx, ""), cx.sleep(1_000).finally(() => nap(600_000).then(() => note("released")))]),
  async summing(cx, sum) {
    await cx.sleep(sum ? 0 : 1_000);
    const value = await cx.waitFor(number);
    return value ? cx.start(scripted, { name: "summing", text: `${Number(sum) + value}` }, { id: cx.runId }) : sum;
  },
  async importing(cx) {
    for (let row = 0; ; await cx.sleep(1)) for (let left = 2_500; left > 0; left--) note(row++);
  },
  polling: (cx) =>
    Promise.all([
      cx.sleep(1_000),
      fetch(URL)
        .then(() => cx.sleep(1_000))
        .finally(() => note("clean")),
    ]),
  releasing: (cx) =>
    fetch(URL, { method: "POST" })
      .finally(() => cx.run(scripted, { name: "noting", text: "released" }))
      .then(() => null),
  overdue: (cx) => Promise.race([cx.waitFor(number), "late"]).then(() => cx.waitFor(number)),
  undoing: (cx) =>
    Promise.all([scripts.refusing(cx, ""), cx.sleep(2_000).then(() => null.length)]).catch(() => cx.sleep(5_000)),
  renamed: (cx) => cx.sleep(1).then(() => cx.start(random, { seed: 1, depth: 0 }, { id: cx.runId })),
  async expiring(cx) {
    await Promise.race([fetch(URL).then(() => note("charged")), cx.sleep(1)]);
    refuse("late");
  },
  async peeking(cx) {
    const stop = cx.waitFor(number);
    while (!(await Promise.race([stop, 0]))) await cx.sleep(1_000);
  },
  beside: (cx) => Promise.all([cx.sleep(60_000), scripts.releasing(cx, "").then(() => note("recorded"))]),
  verifying: (cx, method) =>
    Promise.all([
      cx.sleep(60_000),
      fetch(URL, { method })
        .then(() => fetch(URL))
        .then(() => fetch(URL))
        .then(() => note("paid")),
    ]),
  async watching(cx) {
    const watch = async () => {
      for (;;) await fetch(URL);
    };
    await Promise.race([watch(), cx.sleep(60_000)]).finally(() => nap(1_000));
  },
  async locking(cx) {
    const read = async () => {
      for (let page = 0; page < 8; page++) await fetch(URL);
    };
    await Promise.all([cx.sleep(60_000), read().finally(() => note("unlocked"))]);
  },
  async abandoning() {
    await Promise.race([fetch(URL).then(() => fetch(URL)), nap(1_000)]);
    refuse("late");
  },
  async joining(cx) {
    const [stock, payment] = ["stock", "pay"].map((path) => fetch(URL + path, { method: "POST" }));
    const undo = () => payment.then(() => nap(1_000)).then(() => note("refunded"));
    await Promise.race([cx.sleep(60_000), stock.then(() => cx.isCancelled && undo())]);
  },
  overtaken: (cx) =>
    Promise.all([
      fetch(URL, { method: "POST" }).then(() => cx.isCancelled && Promise.reject(new Cancelled())),
      fetch(URL, { method: "PUT" })
        .then(() => nap(1_000))
        .then(() => note("charged")),
    ]),
  async sharing(cx) {
    const [stock, payment] = ["stock", "pay"].map((path) => fetch(URL + path, { method: "POST" }));
    const later = (text) => nap(1_000).then(() => note(text));
    const undo = payment.then(() => cx.isCancelled && later("refunded"));
    await Promise.race([cx.sleep(60_000), undo, stock.then(() => payment).then(() => later("shipped"))]);
  },
  async gathering(cx) {
    const undo = async () => {
      const [stock, payment] = ["stock", "pay"].map((path) => fetch(URL + path, { method: "POST" }));
      const [isCancelled] = await Promise.all([stock.then(() => cx.isCancelled), payment]);
      if (isCancelled) await nap(1_000).then(() => note("refunded"));
    };
    await Promise.race([cx.sleep(60_000), undo()]);
  },
  drowsy: (cx) => cx.sleep(1_000).finally(() => cx.sleep(1)),
  meddling: async () => sql.unsafe("delete from rsm_runs").run(),
  async wrapping(cx, isAwaitedAgain) {
    const approval = (async () => await cx.waitFor(number))();
    await Promise.race([approval, cx.sleep(1)]);
    await Promise.all([isAwaitedAgain && approval, cx.sleep(60_000)]);
  },
  async brooding(cx) {
    for (;;) await cx.sleep(Array.from({ length: 200_000 }, (_, at) => at).length);
  },
  async migrating(cx, name) {
    const result = await versions[name](!isFirstVersion, cx);
    await cx.sleep(1);
    return result;
  },
  queueing: (cx) =>
    Promise.all([scripts.refusing(cx, ""), cx.sleep(1_000).catch(() => cx.isCancelled || note("charged"))]),
  impatient: (cx) =>
    Promise.all([cx.sleep(1_000), cx.sleep(1_000).catch(() => scripts.aborting(cx, "GET").then(note))]),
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
  workflows: { random, scripted, mail, ship },
  timers,
  methods: {
    begin_random: request({ seed: t.int }, (cx, { seed }) => void cx.start(random, { seed, depth: 4 }, { id: "root" })),
    begin: request(Script, (cx, script) => {
      isFirstVersion = true;
      cx.start(scripted, script, { id: "it" });
      if (script.text === "refuse") refuse("no");
    }),
    tell: request({ id: t.string, value: t.int }, t.boolean, (cx, { id, value }) => cx.signal(id, number, value)),
    cancel: request({}, t.boolean, (cx) => cx.cancelRun("it")),
    find: query({ id: t.string }, t.json, (cx, { id }) => cx.findRun(random, id) ?? cx.findRun(scripted, id)),
    notes: query({}, t.list(t.string), () => sql`select text from notes order by rowid`.all(t.string)),
  },
});
