// The service of ../starts.sh, which both the last release and this build compile. Each run does one task.
import { query, request, service, sql, t } from "replicator";
import { signal, workflow } from "replicator/workflows";

const [go, next] = [signal("go", t.boolean), signal("next", t.string)];

const worker = workflow({}, async (cx) => {
  await cx.waitFor(go);
  const task = await cx.waitFor(next);
  sql`insert into done values (${task})`.run();
});
const enqueue = request({ task: t.string }, (cx, { task }) => {
  cx.signal(cx.start(worker, {}, { id: "worker", again: true }), next, task);
});
const proceed = request({}, (cx) => void cx.signal("worker", go, true));
const tasks = query({}, t.string, () => sql`select task from done order by rowid`.all(t.string).join(""));

export default service({ app: "queue", methods: { enqueue, proceed, tasks }, workflows: { worker } });
