// A service whose methods all run out of fuel.
import { query, request, service, t } from "replicator";

import * as work from "./work";

export default service({
  app: "endless",
  methods: {
    loop: request({}, () => work.nextWorkday(0, [])),
    arithmetic: request({}, () => work.withoutCalls()),
    regex: request({}, t.boolean, () => work.backtrack()),
    sort: request({}, () => work.sort()),
    library: request({}, () => work.inLibrary()),
    job: request({}, () => work.afterAwait()),
    statement: request({}, t.int, () => work.count()),
    report: query({}, t.int, () => work.count()),
  },
});
