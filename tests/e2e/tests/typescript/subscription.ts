// The guide's example of a workflow whose past has changed.

import { request, service, signal, sql, t } from "replicator";
import { workflow } from "replicator/workflows";

const go = signal("go", t.int);
const welcome = async () => sql`update counter set value = value + 1`.run();

const subscription = workflow({ version: t.int.optional() }, async (cx, { version }) => {
  if (version) await welcome();
  await cx.waitFor(go);
  sql`update counter set value = value + 100`.run();
});

const begin = request({ id: t.string }, (cx, { id }) => {
  cx.start(subscription, { version: 2 }, { id, again: false });
});
const tell = request({ id: t.string }, (cx, { id }) => void cx.signal(id, go, 1));

export default service({ app: "version", methods: { begin, tell }, workflows: { subscription } });
