// A service with schedules in its code, which the guide's page on timers quotes.

import { configuration, query, request, service, sql, t, timer } from "replicator";

const config = configuration({ mailUrl: t.string }); // Methods call config().mailUrl.

const cleanUp = timer({}, () => {
  sql`insert into run values ('cleanUp')`.run();
}).at("02:00 Europe/Berlin");
const poll = timer({}, (cx) => {
  sql`insert into run values (${`poll ${config().mailUrl} by ${cx.user}`})`.run();
}).every(5 * 60_000);

const report = timer({ shop: t.int }, (_, { shop }) => sql`insert into run values (${`report ${shop}`})`.run());

const open = request({ shop: t.int }, (cx, { shop }) => {
  cx.at("Mon 09:00 Europe/Berlin", report, { shop });
});

const hurry = request({}, (cx) => void cx.every(1_000, poll, {}));

const runs = query({}, t.list(t.string), () => sql`select what from run order by rowid`.all(t.string));

export default service({ app: "schedules", methods: { open, hurry, runs }, timers: { cleanUp, poll, report } });
