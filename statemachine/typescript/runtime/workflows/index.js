// Workflows: async functions whose waits outlast machines and versions. Only services that import `workflow` load this.
//
// A *run* is one execution of a workflow, and a *stretch* is its code between two waits. No promise is kept between
// calls. Each wait is an ordinary timer or fetch. When that is due, the function starts anew and gets the recorded
// results of its journal, which executes nothing (execution.js). Then one new stretch runs, in the timer's transaction
// (activation.js). So a swap loses nothing, and a new version can be tried against all journals before it is activated
// (operator.js).

import { Declaration } from "../functions.js";
import { define } from "../globals/missing.js";
import { setTag } from "../globals/webidl.js";
import { t } from "../types.js";
import { WAKE, wake } from "./activation.js";
import { withRuns } from "./context.js";
import { fetch } from "./fetch.js";
import { native } from "./native.js";
import { operatorFunctions } from "./operator.js";
import { FORGET, forgetEndedRuns, workflows } from "./runs.js";
import { journalStatements } from "./statements.js";
import { clearTimeout, setTimeout } from "./timeouts.js";
import { AbortController, AbortSignal, CustomEvent, Event, EventTarget } from "./web/events.js";
import { Headers } from "./web/headers.js";
import { FormData, Request, Response } from "./web/messages.js";

const classes = { AbortController, AbortSignal, CustomEvent, Event, EventTarget, FormData, Headers, Request, Response };
Object.values(classes).forEach(setTag);
// Libraries measure the time between their attempts with this clock.
const performance = { timeOrigin: 0, now: () => Date.now() };
for (const [name, value] of Object.entries({ ...classes, clearTimeout, fetch, performance, setTimeout }))
  define(globalThis, name, value);
native.joinSchemes();
journalStatements();

native.declareWorkflows = (named, plain) => {
  native.lockTables(true);
  for (const [name, workflow] of named) workflows.set(name, workflow);
  const cx = withRuns(plain);
  const functions = [...operatorFunctions];
  functions.push([FORGET, new Declaration("timer", {}, t.void, forgetEndedRuns)]);
  // Each workflow has a timer of its own, because the timers of a failing method run after all others.
  for (const [name, { place }] of workflows) {
    functions.push([`$run:${name}`, Object.assign(new Declaration("timer", WAKE, t.void, wake), { place })]);
  }
  return { functions, cx };
};
