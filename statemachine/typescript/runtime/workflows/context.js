// What workflows add to the `cx` of all calls, and the `cx` of a run, whose calls go through its journal.

import { Cancelled, Refusal, checkOptions } from "../errors.js";
import { t } from "../types.js";
import { countUses } from "./combinators.js";
import { wakeCall } from "./execution.js";
import { hashOf } from "./hashes.js";
import { native } from "./native.js";
import { CANCEL_MESSAGE, CHILD, nameOf, send, start } from "./runs.js";
import { findRun, hasMessage } from "./tables.js";

/** @import { Declaration } from "../functions.js" */
/** @import { Execution, Wait } from "./execution.js" */
/** @typedef {{name: string, type: import("../types.js").Type}} Signal */

/** How much later a `waitFor` times out if its signal has come while nobody awaited it. */
const POSTPONED_MS = 3_600_000;

/** @type {(signal: Signal) => Signal} */
function asSignal(signal) {
  if (!signal?.type) throw new TypeError('expected a signal, declared as in signal("approved", t.boolean)');
  return signal;
}

/** @type {(workflow: Declaration, json: string | null) => unknown} */
const resultOf = (workflow, json) =>
  workflow.returns === t.void ? undefined : workflow.returns.parse(json ?? "null", "result");

/** @type {(user: string | null, workflow: Declaration, args: unknown, options?: {id?: string}) => string} */
function startAs(user, workflow, args, options = {}) {
  checkOptions("cx.start()", options, ["id"]);
  return start(workflow, args, { id: options.id ?? native.id(), user });
}

/** @type {(execution: Execution, workflow: Declaration, args: unknown, options?: {id?: string}) => string} */
function startFromRun(execution, workflow, args, options) {
  const { id, user } = execution.run;
  if (options?.id !== id)
    return execution.call("cx.start", hashOf([workflow, args, options]), () => startAs(user, workflow, args, options));
  if (execution.step === 1)
    throw new TypeError(
      "a run begins anew only after a wait: await cx.sleep(0), or give its successor an id of its own",
    );
  execution.nextRound = { workflow: nameOf(workflow), args: workflow.args.stringify(args ?? {}) };
  return id;
}

/** @typedef {Pick<import("./tables.js").Run, "status" | "user" | "result">} RunState */

/** @type {(workflow: Declaration, id: string) => RunState | null} */
function readRun(workflow, id) {
  const run = findRun(id);
  return run?.workflow === nameOf(workflow) ? { status: run.status, user: run.user, result: run.result } : null;
}

/** Returns the result of `cx.findRun`. @type {(workflow: Declaration, run: RunState | null) => object | null} */
function describeRun(workflow, run) {
  if (!run) return null;
  const { status, user, result } = run;
  if (status === "done") return { status, user, result: resultOf(workflow, result) };
  return status === "refused" ? { status, user, error: t.json.parse(`${result}`) } : { status, user };
}

/** Journals the result as JSON, because a new version may give it another type.
 * @type {(execution: Execution, workflow: Declaration, id: string) => object | null} */
function findFromRun(execution, workflow, id) {
  const run = execution.call("cx.findRun", hashOf([id, workflow]), () => readRun(workflow, id));
  return describeRun(workflow, run);
}

/** @type {(plain: object) => object} */
export function withRuns(plain) {
  const more = {
    /** @type {(workflow: Declaration, args: unknown, options?: {id?: string}) => string} */
    start: (workflow, args, options) => startAs(native.user(), workflow, args, options),
    /** @type {(id: string, signal: Signal, value: unknown) => boolean} */
    signal: (id, signal, value) => send(id, asSignal(signal).name, signal.type.stringify(value)),
    /** @type {(id: string) => boolean} */
    cancelRun: (id) => send(id, CANCEL_MESSAGE, ""),
    /** @type {(workflow: Declaration, id: string) => object | null} */
    findRun: (workflow, id) => describeRun(workflow, readRun(workflow, id)),
  };
  return Object.freeze(Object.defineProperties(more, Object.getOwnPropertyDescriptors(plain)));
}

/**
 * Begins a wait that ends after `ms` at the latest, and returns its id.
 * @type {(execution: Execution, wait: Wait, ms: number) => string}
 */
function waitAtMost(execution, wait, ms) {
  if (typeof ms !== "number" || Number.isNaN(ms))
    throw new TypeError(`the time of ${wait.label} must be a number of milliseconds`);
  return execution.wait(wait, native.hash(0, `${ms}`), (call) => (ms === Infinity ? null : native.after(ms, call)));
}

/** @type {(execution: Execution, ms: number) => Promise<unknown>} */
function sleep(execution, ms) {
  const { promise, resolve, reject } = Promise.withResolvers();
  waitAtMost(execution, { label: "cx.sleep", end: resolve, interrupt: reject }, ms);
  return promise;
}

/** @type {(execution: Execution, signal: Signal, options?: {timeoutMs?: number}) => Promise<unknown>} */
function waitFor(execution, signal, options = {}) {
  checkOptions("the second argument of cx.waitFor()", options, ["timeoutMs"]);
  const [{ name, type }, { run }] = [asSignal(signal), execution];
  const { promise, resolve, reject } = Promise.withResolvers();
  const takesSignal = countUses(promise);
  /** @type {Wait} */
  const wait = {
    label: `cx.waitFor ${name}`,
    message: name,
    takesSignal,
    interrupt: reject,
    end: (json) => resolve(json === undefined ? undefined : type.parse(json, name)),
    take() {
      if (!hasMessage(run.id, name)) return { value: undefined };
      run.waits[id].timer = native.after(takesSignal() ? 0 : POSTPONED_MS, wakeCall(run, id));
      return undefined;
    },
  };
  const id = waitAtMost(execution, wait, options.timeoutMs ?? Infinity);
  return promise;
}

/** @type {(execution: Execution, workflow: Declaration, args: unknown) => Promise<unknown>} */
function runChild(execution, workflow, args) {
  return new Promise((resolve, reject) => {
    const [name, { id: parent, user }] = [nameOf(workflow), execution.run];
    const { stopping } = execution;
    if (!stopping.admitChild(name, reject)) return;
    const begin = () => start(workflow, args, { id: native.id(), user, parent });
    const child = execution.call(`cx.start ${name}`, hashOf([workflow, args]), begin);
    if (execution.hasChanged) throw execution.fail(`the code gives ${name} other arguments than the run did`);
    /** @type {Wait["end"]} */
    const end = (json) => {
      const [status, result] = JSON.parse(json);
      if (status === "done") resolve(resultOf(workflow, result));
      else if (status === "refused") reject(new Refusal(t.json.parse(result)));
      else if (stopping.isCancelled) stopping.interruptAfterWork(reject);
      else reject(new Cancelled());
    };
    const isWork = stopping.isCancelled || stopping.hasCleanUpBegun;
    execution.wait({ label: `cx.run ${child}`, message: CHILD + child, child: name, end, isWork }, 0, () => null);
  });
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
    isCancelled({ stopping }) {
      if (stopping.isAborting) stopping.enterCleanUp();
      return stopping.isAborting;
    },
    start: (execution) => startFromRun.bind(null, execution),
    findRun: (execution) => findFromRun.bind(null, execution),
    run: (execution) => runChild.bind(null, execution),
    sleep: (execution) => sleep.bind(null, execution),
    waitFor: (execution) => waitFor.bind(null, execution),
    accounts(execution) {
      const functions = Object.entries(Reflect.get(cx, "accounts"));
      return Object.fromEntries(
        functions.map(([name, perform]) => [name, journalled(execution, `cx.accounts.${name}`, perform)]),
      );
    },
  };
  for (const name of Object.keys(cx))
    members[name] ??= (execution) => journalled(execution, `cx.${name}`, Reflect.get(cx, name));
  const EXECUTION = Symbol("execution");
  /** The members are own properties, so that `{ ...cx }` has them. @type {PropertyDescriptorMap} */
  const properties = {};
  for (const [name, read] of Object.entries(members)) {
    properties[name] = {
      enumerable: true,
      get() {
        return read(Reflect.get(this, EXECUTION));
      },
    };
  }
  return (execution) => Object.defineProperty(Object.defineProperties({}, properties), EXECUTION, { value: execution });
}
