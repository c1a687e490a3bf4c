// Workflows: async functions whose waits outlast machines and versions. Only services that import `workflow` load this.
//
// A *run* is one execution of a workflow, and a *stretch* is its code between two waits. No promise is kept between
// calls. Each wait is an ordinary timer or fetch. When that is due, the function starts anew and gets the recorded
// results of its journal, which executes nothing (execution.js). Then one new stretch runs, in the timer's transaction
// (activation.js). So a swap loses nothing, and a new version can be tried against all journals before it is activated
// (operator.js).

import { Declaration } from "../functions.js";
import { provideWaits } from "../globals/waiting.js";
import { t } from "../types.js";
import { WAKE, wake } from "./activation.js";
import { withRuns } from "./context.js";
import { current } from "./execution.js";
import { fetch } from "./fetch.js";
import { native } from "./native.js";
import { operatorFunctions } from "./operator.js";
import { FORGET, forgetEndedRuns, workflows } from "./runs.js";
import { journalStatements } from "./statements.js";
import * as timeouts from "./timeouts.js";

provideWaits({ ...timeouts, fetch, current: () => current });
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
