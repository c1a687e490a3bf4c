// `cx.run`: starts a child, and waits for the message with its result.

import { Cancelled, Refusal } from "../errors.js";
import { t } from "../types.js";
import { CHILD } from "./batches.js";
import { hashOf } from "./hashes.js";
import { native } from "./native.js";
import { checkStart, nameOf, resultOf, start } from "./runs.js";
import { findRun } from "./tables.js";

/** @import { Declaration } from "../functions.js" */
/** @import { Execution, Wait } from "./execution.js" */
/** @import { StartOptions } from "./runs.js" */

/** @type {(execution: Execution, workflow: Declaration, args: unknown, options?: StartOptions) => Promise<unknown>} */
export function runChild(execution, workflow, args, options = {}) {
  const [{ run, stopping }, name] = [execution, nameOf(workflow)];
  const { promise, resolve, reject } = Promise.withResolvers();
  if (!stopping.admits("child", `cx.run ${name}`)) return promise;
  const id = execution.call(`cx.start ${name}`, hashOf([workflow, args]), () => {
    checkStart("cx.run()", workflow, args, options);
    if (options.id !== undefined) checkChildId(execution, options);
    return start(workflow, args, { ...options, id: options.id ?? native.id(), user: run.user, parent: run.id });
  });
  if (execution.hasChanged) throw execution.fail(`the code gives ${name} other arguments than the run did`);
  /** @type {Wait} */
  const wait = {
    kind: "child",
    label: `cx.run ${id}`,
    message: CHILD + id,
    child: name,
    hadEffect: (/** @type {string} */ json) => json.startsWith('["done"'),
    end(json) {
      const [status, result] = JSON.parse(json);
      if (status === "done") resolve(resultOf(workflow, result, execution.dropped));
      else if (status === "refused") reject(new Refusal(t.json.parse(result)));
      else if (stopping.phase !== "stopping") reject(new Cancelled());
    },
  };
  execution.wait(wait, 0, () => null);
  return promise;
}

/**
 * Throws unless a new child can get the id. No other run would tell the parent of its end.
 * @type {(execution: Execution, options: StartOptions) => void}
 */
function checkChildId(execution, { id, again }) {
  const existing = findRun(id);
  if (!existing) return;
  if (existing.status === "waiting" || execution.findReceiver(CHILD + id))
    throw new TypeError(`cx.run() starts a new run, but the run ${JSON.stringify(id)} hasn't ended`);
  if (!again)
    throw new TypeError(`the run ${JSON.stringify(id)} has ended: give cx.run() another id, or { id, again: true }`);
}
