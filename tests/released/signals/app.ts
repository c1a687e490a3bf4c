// The service of the stored runs with lent signals, as written for release 0.8. Its past steps must stay as they are.
import { query, request, service, sql, t } from "replicator";
import { type Signal, type WorkflowContext, signal, workflow } from "replicator/workflows";

// ../signals.sh ports these two lines. The build can't see a race through them.
const fact = (cx: WorkflowContext, signal: Signal<string>) => cx.waitFor(signal); // Becomes peek.
const message = (cx: WorkflowContext, signal: Signal<string>) => cx.waitFor(signal); // Gets always.

const CENTURY_MS = 100 * 365 * 24 * 3_600_000;
const [legal, finance, retry, vote, left, month] = ["legal", "finance", "retry", "vote", "left", "month"].map((name) =>
  signal(name, t.string),
);
const signals = { legal, finance, retry, vote, left, month };
const record = (cx: WorkflowContext, text: unknown) => void sql`insert into event values (${cx.runId}, ${`${text}`})`.run();
const queued = async (cx: WorkflowContext, signal: Signal<string>) =>
  (await cx.waitFor(signal, { timeoutMs: 0, always: true })) ?? "nothing";

// The first approval is lent to the `Promise.all`. A retry takes it back, which empties its step, and lends it again.
const approval = workflow({}, async (cx) => {
  const attempt = () => Promise.race([Promise.all([fact(cx, legal), fact(cx, finance)]), message(cx, retry)]);
  let result = await attempt();
  while (!Array.isArray(result)) result = await attempt();
  record(cx, result.join("+"));
});

// The first vote is lent. It must neither be lost nor be counted twice.
const ballot = workflow({}, async (cx) => {
  record(cx, (await Promise.all([message(cx, vote), message(cx, vote)])).join("+"));
  record(cx, `then ${await queued(cx, vote)}`);
});

// The wait for the approval has ended, and only the sleep is open. The clean-up gets the lent signal.
const hold = workflow({}, async (cx) => {
  cx.undo(async () => record(cx, `undone with ${await queued(cx, legal)}`));
  await Promise.all([fact(cx, legal), cx.sleep(CENTURY_MS)]);
});

async function bill(cx: WorkflowContext, leaving: Promise<unknown>, hasLeft: () => boolean) {
  await Promise.race([leaving, cx.sleep(1)]);
  record(cx, "trial over");
  while ((await message(cx, month)) && !hasLeft()) record(cx, "charged");
  record(cx, "goodbye");
}
// The signal is lent to a wait that has lost its race.
const braces = workflow({}, async (cx) => {
  let hasLeft = false;
  await bill(cx, fact(cx, left).then(() => void (hasLeft = true)), () => hasLeft);
});
// The signal is withheld from such a wait, as its callback returns a value.
const arrow = workflow({}, async (cx) => {
  let hasLeft = false;
  await bill(cx, fact(cx, left).then(() => (hasLeft = true)), () => hasLeft);
});

const alone = workflow({}, async (cx) => record(cx, await cx.waitFor(legal)));

const workflows = { approval, ballot, hold, braces, arrow, alone };
const begin = request({ id: t.string, workflow: t.string }, (cx, { id, workflow }) => {
  cx.start(workflows[workflow], {}, { id });
});
const send = request({ id: t.string, name: t.string, value: t.string }, (cx, { id, name, value }) => {
  cx.signal(id, signals[name], value);
});
const events = query({ id: t.string }, t.string, (_cx, { id }) =>
  sql`select text from event where run = ${id} order by rowid`.all(t.string).join(", "),
);

export default service({ app: "signals", methods: { begin, send, events }, workflows });
