import { request, service, t } from "replicator";

import { show } from "./judge-show.mjs";

/** Makes a service whose only method runs a case of `program`. */
export function serve(program: object) {
  const run = request({ name: t.string }, t.string, async (_, { name }) => show(await Reflect.get(program, name)()));
  return service({ app: "judge", methods: { run } });
}
