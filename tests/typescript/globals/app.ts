// A service that evaluates expressions, so that tests see the globals as requests and queries do.

import { query, request, service, t } from "replicator";

const evaluate = async (_: unknown, { code }: { code: string }) => String(await (0, eval)(code));

export default service({
  app: "globals",
  methods: {
    write: request({ code: t.string }, t.string, evaluate),
    read: query({ code: t.string }, t.string, evaluate),
  },
});
