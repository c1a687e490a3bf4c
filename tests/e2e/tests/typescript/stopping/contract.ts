// The guide's example of signals in a race.

import { refuse, t } from "replicator";
import { signal, workflow } from "replicator/workflows";

const DAY_MS = 86_400_000;
export const [legal, finance] = [signal("legal", t.int), signal("finance", t.int)];

export const contract = workflow({}, async (cx) => {
  const approvals = Promise.all([cx.peek(legal), cx.peek(finance)]);
  if (!(await Promise.race([approvals, cx.sleep(DAY_MS)]))) refuse("not approved in time");
});
