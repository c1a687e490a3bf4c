// The module "replicator/workflows". ../../replicator.d.ts documents it.

import "./index.js";

import { checkOptions } from "../errors.js";
import { declareWorkflow } from "../functions.js";
import { CHILD } from "./batches.js";
import { awaitChild } from "./context.js";
import { native } from "./native.js";
import { Listener } from "./races.js";
import { hasStopped, nameOf, start } from "./runs.js";
import { Stopping } from "./stopping.js";
import { askForSuccessor } from "./successors.js";
import { findRun } from "./tables.js";

export { Cancelled } from "../errors.js";
export { signal } from "../functions.js";

/** @import { Declaration } from "../functions.js" */
/** @import { Execution } from "./execution.js" */
/** @import { Form, StartOptions } from "./form.js" */

/** @type {(execution: Execution) => Stopping} */
const stoppingOf = (execution) => /** @type {Stopping} */ (execution.stopping);

/** @type {Form} */
const form = {
  Stopping,
  isStrict: true,
  waitOptions: ["timeoutMs", "always"],
  watchSignal(execution, promise, wait) {
    const listener = (wait.listener = new Listener(promise, stoppingOf(execution).roots));
    return () => listener.takesSignal();
  },
  members: {
    undo: (execution) => (/** @type {unknown} */ action) => stoppingOf(execution).addCleanUp("cx.undo()", action),
    atEnd: (execution) => (/** @type {unknown} */ action) => stoppingOf(execution).addCleanUp("cx.atEnd()", action),
    run: (execution) => runChild.bind(null, execution),
  },

  checkStart(call, workflow, args, options) {
    checkOptions(call, options, ["id", "again"]);
    if (options.again !== undefined && (typeof options.again !== "boolean" || options.id === undefined))
      throw new TypeError(`the option \`again\` of ${call} is true or false, and needs an \`id\``);
    const { fields = {} } = workflow.args.description;
    const unknown = Object.keys(args ?? {}).find((name) => !Object.hasOwn(fields, name));
    if (unknown !== undefined) throw new TypeError(`the workflow ${nameOf(workflow)} has no argument ${unknown}`);
  },

  replaces(existing, wanted) {
    const isWaiting = existing.status === "waiting";
    if (wanted.again === undefined && (!isWaiting || hasStopped(existing)))
      throw new TypeError(
        `the run ${JSON.stringify(existing.id)} ${isWaiting ? "has stopped" : "has ended"}. Say what its id means: ` +
          "{ id, again: true } for one run at a time, or { id, again: false } for only one",
      );
    if (wanted.again && isWaiting) askForSuccessor(existing.id, wanted, hasStopped(existing));
    return wanted.again === true && !isWaiting;
  },
};

/** @type {(execution: Execution, workflow: Declaration, args: unknown, options?: StartOptions) => Promise<unknown>} */
function runChild(execution, workflow, args, options = {}) {
  const [stopping, { id: parent, user }] = [stoppingOf(execution), execution.run];
  const { promise, resolve, reject } = Promise.withResolvers();
  const begin = () => {
    form.checkStart("cx.run()", workflow, args, options);
    if (options.id !== undefined) checkChildId(execution, workflow, options);
    return start(workflow, args, { ...options, id: options.id ?? native.id(), user, parent });
  };
  /** @type {(error: Error) => void} */
  const onCancelled = (error) => void (stopping.phase === "stopping" || reject(error));
  if (stopping.admits("child", `cx.run ${nameOf(workflow)}`))
    awaitChild(execution, { workflow, args, begin, resolve, reject, onCancelled });
  return promise;
}

/**
 * Throws unless a new child can get the id. No other run would tell the parent of its end.
 * @type {(execution: Execution, workflow: Declaration, options: StartOptions) => void}
 */
function checkChildId(execution, workflow, { id, again }) {
  const existing = findRun(id);
  if (!existing) return;
  if (existing.status === "waiting" || execution.findReceiver(CHILD + id))
    throw new TypeError(`cx.run() starts a new run, but the run ${JSON.stringify(id)} hasn't ended`);
  if (!again || workflow.form !== form)
    throw new TypeError(`the run ${JSON.stringify(id)} has ended: give cx.run() another id, or { id, again: true }`);
}

/** @type {(args: import("../functions.js").Fields, ...rest: unknown[]) => Declaration} */
export function workflow(args, ...rest) {
  if (rest.length > 2 || typeof rest.at(-1) !== "function")
    throw new TypeError("workflow() takes the arguments, optionally the result's type, and last a function");
  return declareWorkflow(form, args, rest[0], rest[1]);
}
