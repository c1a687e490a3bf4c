// What workflows add to the `cx` of all calls, and the `cx` of a run, whose calls go through its journal.

import { Cancelled, Refusal, checkOptions } from "../errors.js";
import { t } from "../types.js";
import { native } from "./native.js";
import { CANCEL_MESSAGE, CHILD, nameOf, send, start } from "./runs.js";
import { findRun } from "./tables.js";

/** @import { Declaration } from "../functions.js" */
/** @import { Execution, Wait } from "./execution.js" */
/** @typedef {{name: string, type: import("../types.js").Type}} Signal */

/** @type {(signal: Signal) => Signal} */
function asSignal(signal) {
  if (!signal?.type) throw new TypeError('expected a signal, declared as in signal("approved", t.boolean)');
  return signal;
}

/** @type {(workflow: Declaration, json: string | null) => unknown} */
const resultOf = (workflow, json) =>
  workflow.returns === t.void ? undefined : workflow.returns.parse(json ?? "null", "result");

/** @typedef {{id?: string, user: string | null}} Starter A run, or a call without an `id`. */

/** @type {(starter: Starter, workflow: Declaration, args: unknown, options?: {id?: string}) => string} */
function startAs(starter, workflow, args, options = {}) {
  checkOptions("cx.start()", options, ["id"]);
  const id = options.id ?? native.id();
  if (id === starter.id) throw new TypeError("the successor of a run needs an id of its own");
  return start(workflow, args, { id, user: starter.user });
}

/** @type {(plain: object) => object} */
export function withRuns(plain) {
  const more = {
    /** @type {(workflow: Declaration, args: unknown, options?: {id?: string}) => string} */
    start: (workflow, args, options) => startAs({ user: native.user() }, workflow, args, options),
    /** @type {(id: string, signal: Signal, value: unknown) => boolean} */
    signal: (id, signal, value) => send(id, asSignal(signal).name, signal.type.stringify(value)),
    /** @type {(id: string) => boolean} */
    cancelRun: (id) => send(id, CANCEL_MESSAGE, ""),
    /** @type {(workflow: Declaration, id: string) => object | null} */
    findRun(workflow, id) {
      const run = findRun(id);
      if (run?.workflow !== nameOf(workflow)) return null;
      const { status, user, result } = run;
      if (status === "done") return { status, user, result: resultOf(workflow, result) };
      return status === "refused" ? { status, user, error: t.json.parse(`${result}`) } : { status, user };
    },
  };
  return Object.freeze(Object.defineProperties(more, Object.getOwnPropertyDescriptors(plain)));
}

/**
 * Begins a wait that a cancellation interrupts, and that ends after `ms` at the latest.
 * @type {(execution: Execution, wait: {label: string, message?: string}, ms: number, read?: (json: string) =>
 *   unknown) => Promise<unknown>}
 */
function waitAtMost(execution, wait, ms, read) {
  if (typeof ms !== "number" || Number.isNaN(ms))
    throw new TypeError(`the time of ${wait.label} must be a number of milliseconds`);
  return new Promise((resolve, interrupt) => {
    const end = (/** @type {string | undefined} */ json) => resolve(json === undefined ? undefined : read?.(json));
    execution.wait({ ...wait, end, interrupt }, native.hash(0, `${ms}`), (call) =>
      ms === Infinity ? null : native.after(ms, call),
    );
  });
}

/** @type {(execution: Execution, workflow: Declaration, args: unknown) => Promise<unknown>} */
function runChild(execution, workflow, args) {
  return new Promise((resolve, reject) => {
    const [name, { id: parent, user }] = [nameOf(workflow), execution.run];
    const begin = () => start(workflow, args, { id: native.id(), user, parent });
    const child = execution.call(`cx.start ${name}`, native.hash(0, workflow.args.stringify(args ?? {})), begin);
    if (execution.hasChanged) throw execution.fail(`the code gives ${name} other arguments than the run did`);
    /** @type {Wait["end"]} */
    const end = (json) => {
      const [status, result] = JSON.parse(json);
      if (status === "done") resolve(resultOf(workflow, result));
      else if (status === "refused") reject(new Refusal(t.json.parse(result)));
      else if (execution.isCancelled) execution.interrupted.push(reject);
      else reject(new Cancelled());
    };
    execution.wait(
      { label: `cx.run ${child}`, message: CHILD + child, end, isWork: execution.interruptions > 0 },
      0,
      () => null,
    );
  });
}

/** Tells calls of one function of `cx` apart. @type {(args: unknown[]) => number} */
function hashOf(args) {
  const plain = (/** @type {string} */ _, /** @type {unknown} */ value) =>
    typeof value === "bigint" ? `${value}` : value;
  const values = args.filter((value) => typeof value !== "object" || value?.constructor === Object);
  return native.hash(
    0,
    JSON.stringify(
      values.map((value) => (Object(value).type?.parse ? Object(value).name : value)),
      plain,
    ),
  );
}

/**
 * Returns the function that makes the `cx` of a run from that of other calls.
 * @type {(cx: object) => (execution: Execution) => object}
 */
export function contextOfRun(cx) {
  /** @type {(execution: Execution, label: string, perform: (...args: never[]) => unknown) => unknown} */
  const journalled =
    (execution, label, perform) =>
    (/** @type {never[]} */ ...args) =>
      execution.call(label, hashOf(args), () => perform(...args));

  // Each wake-up makes a new `cx`, so its functions are made only when they are read.
  /** @type {Record<string, (execution: Execution) => unknown>} */
  const members = {
    user: ({ run }) => run.user,
    caller: () => null,
    runId: ({ run }) => run.id,
    isCancelled: ({ isCancelled }) => isCancelled,
    start: (execution) => journalled(execution, "cx.start", startAs.bind(null, execution.run)),
    run: (execution) => runChild.bind(null, execution),
    sleep: (execution) => (/** @type {number} */ ms) => waitAtMost(execution, { label: "cx.sleep" }, ms),
    waitFor:
      (execution) =>
      (/** @type {Signal} */ signal, options = { timeoutMs: Infinity }) => {
        checkOptions("the second argument of cx.waitFor()", options, ["timeoutMs"]);
        const { name, type } = asSignal(signal);
        const wait = { label: `cx.waitFor ${name}`, message: name };
        return waitAtMost(execution, wait, options.timeoutMs ?? Infinity, (json) => type.parse(json, name));
      },
    accounts(execution) {
      const functions = Object.entries(Reflect.get(cx, "accounts"));
      return Object.fromEntries(
        functions.map(([name, perform]) => [name, journalled(execution, `cx.accounts.${name}`, perform)]),
      );
    },
  };
  for (const name of Object.keys(cx))
    members[name] ??= (execution) => journalled(execution, `cx.${name}`, Reflect.get(cx, name));
  const [prototype, EXECUTION] = [{}, Symbol("execution")];
  for (const [name, read] of Object.entries(members)) {
    Object.defineProperty(prototype, name, {
      get() {
        return read(this[EXECUTION]);
      },
    });
  }
  return (execution) => Object.create(prototype, { [EXECUTION]: { value: execution } });
}
