// A service that evaluates expressions, so that tests see the globals as requests and queries do.

import { query, request, service, t } from "replicator";

import { format } from "../../../statemachine/typescript/runtime/globals/inspect.js";
import { cases } from "./cases.js";

const evaluate = async (_: unknown, { code }: { code: string }) => String(await (0, eval)(code));

/** Returns the value of a case as JSON. */
const compute = query({ group: t.string, index: t.int }, t.string, (_, { group, index }) => {
  const [run] = cases[group as keyof typeof cases][index] as [(format: unknown) => unknown, unknown];
  return JSON.stringify(run((...values: unknown[]) => format(values)));
});

export default service({
  app: "globals",
  methods: {
    compute,
    write: request({ code: t.string }, t.string, evaluate),
    read: query({ code: t.string }, t.string, evaluate),
  },
});
