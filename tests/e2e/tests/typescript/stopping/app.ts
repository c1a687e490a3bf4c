import { query, refuse, request, service, sql, t } from "replicator";
import { workflow } from "replicator/workflows";

import { contract, finance, legal } from "./contract";
import { note, number } from "./effects";
import { jobs, reportIsDue } from "./jobs";
import { program } from "./program.mjs";
import { executions, version, voters } from "./racing";
import { Script, scripted } from "./scripts";
import { signalled, signals } from "./signals";

const random = workflow({ seed: t.int, depth: t.int }, t.string, (cx, { seed, depth }) => {
  const waitFor = (timeoutMs) => cx.waitFor(number, { timeoutMs, always: true });
  const run = (id, seed, depth) => cx.run(random, { seed, depth }, { id });
  return program({ ...cx, now: Date.now, note, setTimeout, fetch, waitFor, run }, cx.runId, seed, depth);
});

export default service({
  app: "stopping",
  workflows: { ...jobs, contract, random, scripted, signalled },
  timers: { reportIsDue },
  methods: {
    begin: request({ ...Script, again: t.boolean.optional() }, (cx, { again, ...script }) => {
      version.isFirst = true;
      cx.start(scripted, script, { id: "it", again });
    }),
    enqueue: request({ ...Script, values: t.list(t.int), id: t.string.optional() }, (cx, { values, id = "it", ...script }) => {
      version.isFirst = true;
      cx.start(scripted, script, { id, again: true });
      for (const value of values) cx.signal(id, number, value);
    }),
    begin_all: request({ names: t.list(t.string) }, (cx, { names }) => {
      for (const name of names) cx.start(scripted, { name });
    }),
    begin_contract: request({}, (cx) => void cx.start(contract, {}, { id: "it" })),
    approve: request({ by: t.string }, (cx, { by }) => void cx.signal("it", { legal, finance }[by], 1)),
    begin_job: request({ job: t.string }, (cx, { job }) => void cx.start(jobs[job], {}, { id: "it" })),
    begin_random: request({ seed: t.int }, (cx, { seed }) => void cx.start(random, { seed, depth: 4 }, { id: "it" })),
    begin_signalled: request({ seed: t.int }, (cx, { seed }) => void cx.start(signalled, { seed }, { id: "it" })),
    send: request({ name: t.string, value: t.int }, t.boolean, (cx, { name, value }) => {
      return cx.signal("it", signals[name], value);
    }),
    schedule: request({}, (cx) => void cx.at("00:00 UTC", reportIsDue, {})),
    tell: request({ value: t.int }, t.boolean, (cx, { value }) => cx.signal("it", number, value)),
    vote: request({ voter: t.int }, t.boolean, (cx, { voter }) => cx.signal("it", voters[voter], 1)),
    cancel: request({}, t.boolean, (cx) => cx.cancelRun("it")),
    find: query({}, t.json, (cx) => cx.findRun(scripted, "it")),
    find_other: query({}, t.json, (cx) => cx.findRun(random, "it") ?? refuse("no such run")),
    find_any: query({}, t.json, (cx) => cx.findRun(random, "it") ?? cx.findRun(scripted, "it")),
    executions: query({}, t.int, () => executions),
    notes: query({}, t.list(t.string), () => sql`select text from notes order by rowid`.all(t.string)),
  },
});
