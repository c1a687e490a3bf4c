// A service with something for each action of the console: a table, methods, a timer, a workflow and a fetch.

import { onAnswer, query, refuse, request, service, sql, t, timer } from "replicator";
import { workflow } from "replicator/workflows";

const DAY_MS = 86_400_000;

const edit = request({ id: t.int, name: t.string.optional(), listed: t.boolean.optional() }, (_cx, { id, name, listed }) => {
  const changed = sql`update items set name = coalesce(${name ?? null}, name), listed = coalesce(${listed ?? null}, listed),
    edits = edits + 1 where id = ${id}`.run();
  if (changed === 0) refuse("there is no such item");
});

const echoed = { name: t.string.optional(), tags: t.list(t.string).optional(), size: t.enum("two  spaces").optional() };
const echo = query(echoed, t.string, (_cx, { name, tags }) => `${name}: ${tags?.join("+") ?? "none"}`);

/** Cleans up for a moment after it is cancelled, so that the list still shows it as waiting at first. */
const reservation = workflow({}, async (cx) => {
  cx.undo(() => cx.sleep(1_500));
  await cx.sleep(DAY_MS);
});
const faulty = workflow({}, async () => {
  throw new Error("this step always fails");
});
const remind = timer({}, () => {});
const answered = onAnswer({}, () => {});

const prepare = request({ url: t.string }, (cx, { url }) => {
  for (let number = 1; number <= 35; number++) cx.start(reservation, {}, { id: `reservation-${number}` });
  cx.start(faulty, {}, { id: `faulty-${"x".repeat(60)}` });
  cx.every(DAY_MS, remind, {});
  cx.fetch({ url }, answered, {});
});

export default service({
  app: "wishes",
  accounts: "numbered",
  methods: { edit, prepare, echo, count: query({}, t.int, () => sql`select count(*) from items`.one(t.int)) },
  timers: { remind, answered },
  workflows: { reservation, faulty },
});
