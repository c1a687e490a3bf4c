// Stores a `Contact` wherever a run can keep a typed value. workflows.rs derives further versions from this text.

import { request, service, sql, t, timer } from "replicator";
import { signal, workflow } from "replicator/workflows";

const Contact = t.object({ unset: t.int.optional(), note: t.string.nullable(), phone: t.string.optional() });
const Bill = t.object({ paid: t.int, cents: t.int });
const Memo = t.union(t.object({ kind: t.int.min(2), memo: t.string }), t.object({ kind: t.int }));
const contact = { note: null, phone: "110" };
const now = signal("now", Contact);
const later = signal("later", Contact);
const go = signal("go", t.boolean);

const lookUp = workflow({}, Contact, async () => contact);

const reader = workflow({ to: t.list(Contact) }, async (cx) => {
  // The column's JSON spells `phone` in another way, and has a field that no version reads.
  const row = { empty: t.int.nullable(), contact: Contact, room: t.int, serial: t.bigint };
  sql`select null empty, '{"Phone":"110","surplus":1}' contact, 7 room, 9007199254740993 serial`.one(row);
  sql`select '{"paid":1,"cents":250}' bill`.one({ bill: Bill });
  sql`select '[{"kind":1,"memo":"unread"},{"kind":2,"memo":"ring twice"}]' memos`.one({ memos: t.list(Memo) });
  // Two reads with equal rows, of which each drops another field.
  const Left = t.object({ left: t.int });
  const Both = t.object({ left: t.int, right: t.int });
  for (const pair of [Left, Both]) sql`select '{"left":1,"right":2}' pair`.one({ pair });
  sql`select json_object('left', 1, 'infinite', 9e999) pair`.one({ pair: Left });
  sql`select '{"ann":{"diet":1},"bob":{"diet":2}}' guests`.one({ guests: t.record(t.object({ diet: t.int })) });
  const Parcel = t.union(t.object({ kind: t.int.min(1) }), t.object({ kind: t.int }));
  sql`select json_object('kind', value, 'label', 1) parcel from json_each('[0, 1, 0]')`.all({ parcel: Parcel });
  sql`select '{"id":1,"address":{"city":"Ulm","zip":89073}}' sender`.one({ sender: t.object({ id: t.int }) });
  await cx.waitFor(now);
  await cx.run(lookUp, {});
  cx.findRun(lookUp, "done");
  await cx.waitFor(go);
});

/** Its first step fails, so its arguments stay outside of the journal. */
const stuckAtStart = workflow(Contact.fields, async () => {
  throw new Error("stuck");
});

/** Its second step fails, so the child's result stays queued. */
const stuckAtChild = workflow({}, async (cx) => {
  await cx.run(lookUp, {});
  throw new Error("stuck");
});

const quiet = workflow({}, async () => {});

/** It fails in the first version, and so is due right after a swap. */
const ping = timer({ via: t.string.nullable(), id: t.bigint }, (cx) => {
  if (cx) throw new Error("not yet");
  cx.start(quiet, {}, { id: "pinged" });
});

const remind = request({}, (cx) => {
  cx.start(quiet, {}, { id: "quiet" });
  cx.after(0, ping, { via: null, id: 2n ** 53n + 1n });
});

const finish = request({}, (cx) => void cx.start(lookUp, {}, { id: "done" }));

const begin = request({}, (cx) => {
  cx.start(reader, { to: [contact] }, { id: "reader" });
  cx.signal("reader", now, contact);
  cx.start(reader, { to: [contact] }, { id: "reader", again: true });
  cx.signal("reader", later, contact);
  cx.start(stuckAtStart, contact);
  cx.start(stuckAtChild, {});
});

export default service({
  app: "stored",
  methods: { finish, begin, remind },
  timers: { ping },
  workflows: { lookUp, quiet, reader, stuckAtStart, stuckAtChild },
});
