// The form of `workflow` that the module "replicator" exports. Only services that import it load this folder.
//
// Its rules are released, so they stay as they are: a cancellation is an exception, a run's first step belongs to the
// call that starts it, and the id of an ended run starts nothing. ../module.js has the current form.

import "../index.js";

import { checkOptions } from "../../errors.js";
import { Activation } from "../activation.js";
import { awaitChild } from "../context.js";
import { START } from "../execution.js";
import { native } from "../native.js";
import { end, nameOf, start } from "../runs.js";
import { countUses, watchCombinators } from "./combinators.js";
import { Stopping, stoppingOf } from "./stopping.js";

/** @import { Declaration } from "../../functions.js" */
/** @import { Execution } from "../execution.js" */

/** The runs that this call has started, with their arguments. @type {[Activation, string][]} */
let newRuns = [];

/** Executes the first stretch of each new run, also of those that these start. */
function beginRuns() {
  for (const [activation, args] of newRuns) {
    activation.advance(START, args);
    activation.finish();
  }
  newRuns = [];
}

/** @type {(execution: Execution, workflow: Declaration, args: unknown) => Promise<unknown>} */
function runChild(execution, workflow, args) {
  return new Promise((resolve, reject) => {
    const [stopping, { id: parent, user }] = [stoppingOf(execution), execution.run];
    if (!stopping.admitChild(nameOf(workflow), reject)) return;
    const begin = () => start(workflow, args, { id: native.id(), user, parent });
    /** @type {(error: Error) => void} */
    const onCancelled = (error) => (stopping.isCancelled ? stopping.interruptAfterWork(reject) : reject(error));
    awaitChild(execution, { workflow, args, begin, resolve, reject, onCancelled });
  });
}

native.outdatedForm = {
  Stopping,
  isStrict: false,
  waitOptions: ["timeoutMs"],
  watchSignal: (_, promise) => countUses(promise),
  members: {
    isCancelled(execution) {
      const stopping = stoppingOf(execution);
      if (stopping.isAborting) stopping.enterCleanUp();
      return stopping.isAborting;
    },
    run: (execution) => runChild.bind(null, execution),
  },

  checkStart: (call, _workflow, _args, options) => checkOptions(call, options, ["id"]),

  replaces({ id, status, is_cancelled }) {
    if (status === "cancelled" || (status === "waiting" && is_cancelled))
      throw new TypeError(`the run ${JSON.stringify(id)} was cancelled, and an id starts only one run: use another id`);
    if (status !== "waiting") native.log(`run ${JSON.stringify(id)} has ended, so cx.start() with its id does nothing`);
    return false;
  },

  beginInCall(run, args, delivered) {
    if (run.is_cancelled) return end(run, "cancelled", null);
    newRuns.push([Object.assign(new Activation(run, []), { delivered }), args]);
    native.noteNewRuns();
  },
};
watchCombinators();
Object.assign(native, { beginRuns });
