// The service of the stored folders with tables and workflows. Its random amounts show whether the log is replayed as
// it was executed.
import { query, request, service, sql, t } from "replicator";
import { signal, workflow } from "replicator/workflows";

const add = request({ text: t.string }, t.int, (_cx, { text }) => {
  const picture = new TextEncoder().encode(text);
  return sql`insert into note (text, amount, picture) values (${text}, ${Math.random()}, ${picture}) returning id`
    .one(t.int);
});
const find = query({ word: t.string }, t.list(t.int), (_cx, { word }) =>
  sql`select rowid from words(${word}) order by rowid`.all(t.int),
);

const CENTURY_MS = 100 * 365 * 24 * 3_600_000;
const decided = signal("decided", t.string);

const decision = workflow({ id: t.int }, t.string, async (cx, { id }) => {
  sql`update review set child = ${cx.runId} where id = ${id}`.run();
  return (await cx.waitFor(decided, { timeoutMs: CENTURY_MS })) ?? "expired";
});
// A waiting review has a statement, a random number, a timer and a child in its journal. It finds its row again only if
// the replay yields the same random number.
const review = workflow({ id: t.int }, async (cx, { id }) => {
  const token = Math.random();
  sql`insert into review (id, token) values (${id}, ${token})`.run();
  await cx.sleep(1);
  let outcome = "withdrawn";
  cx.atEnd(() => {
    sql`update review set outcome = outcome || ${outcome} where id = ${id} and token = ${token}`.run();
  });
  outcome = await cx.run(decision, { id });
});

const submit = request({ id: t.int }, (cx, { id }) => {
  cx.start(review, { id }, { id: `review-${id}` });
});
const accept = request({ id: t.int }, (cx, { id }) => {
  cx.signal(sql`select child from review where id = ${id}`.one(t.string), decided, "accepted");
});
const withdraw = request({ id: t.int }, (cx, { id }) => {
  cx.cancelRun(`review-${id}`);
});
const progress = query({ id: t.int }, t.string, (cx, { id }) => {
  const outcome = sql`select outcome from review where id = ${id} and child is not null`.all(t.string);
  return [cx.findRun(review, `review-${id}`)?.status, ...outcome].join(":");
});

export default service({
  app: "notes",
  methods: { add, find, submit, accept, withdraw, progress },
  workflows: { review, decision },
});
