// A service that evaluates expressions, so that tests see the globals as requests and queries do.

import { configuration, query, request, service, t } from "replicator";

const settings = configuration({ init: t.string.optional() });
const evaluate = async (_: unknown, { code }: { code: string }) => String(await (0, eval)(code));

export default service({
  app: "globals",
  init: () => void (0, eval)(settings().init ?? ""),
  methods: {
    write: request({ code: t.string }, t.string, evaluate),
    read: query({ code: t.string }, t.string, evaluate),
  },
});
