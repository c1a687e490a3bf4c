// What workflows add to the `cx` of all calls, and the `cx` of a run, whose calls go through its journal.

import { t } from "../types.js";
import { runChild } from "./children.js";
import { hashOf } from "./hashes.js";
import { cancelRun } from "./messages.js";
import { native } from "./native.js";
import { checkStart, nameOf, resultOf, start, workflows } from "./runs.js";
import { asSignal, peek, waitFor } from "./signals.js";
import { sleep } from "./sleep.js";
import { sendSignal } from "./successors.js";
import { findRun } from "./tables.js";

/** @import { Declaration } from "../functions.js" */
/** @import { Execution } from "./execution.js" */
/** @import { StartOptions } from "./runs.js" */
/** @import { Signal } from "./signals.js" */

/** How many arguments the functions of `cx` take. @type {Record<string, number | undefined>} */
const ARGUMENTS_MAX = {
  ...{ id: 0, cancel: 1, emit: 3, after: 3, every: 3, at: 3, fetch: 3 },
  ...{ start: 3, signal: 3, cancelRun: 1, findRun: 2, run: 3, sleep: 1, waitFor: 2, peek: 2, undo: 1, atEnd: 1 },
};
const EXECUTION = Symbol("execution");
/** The prototype of a run's `cx`. `withRuns` adds its members. */
const runPrototype = {};
/**
 * Lets `{ ...cx }` copy the members of the prototype. Own properties would slow each step.
 * @type {ProxyHandler<object>}
 */
const AS_OWN = {
  ownKeys: (cx) => [...new Set([...Object.keys(Object.getPrototypeOf(cx)), ...Reflect.ownKeys(cx)])],
  preventExtensions: (cx) =>
    !Object.isExtensible(cx) ||
    Reflect.preventExtensions(Object.defineProperties(cx, Object.getOwnPropertyDescriptors(Object.getPrototypeOf(cx)))),
  getOwnPropertyDescriptor: (cx, name) =>
    Object.getOwnPropertyDescriptor(cx, name) ?? Object.getOwnPropertyDescriptor(Object.getPrototypeOf(cx), name),
};

/** Makes a function of `cx` refuse further arguments. @type {(name: string, member: unknown) => unknown} */
function withoutExtras(name, member) {
  const max = ARGUMENTS_MAX[name];
  if (max === undefined || typeof member !== "function") return member;
  return (/** @type {unknown[]} */ ...args) => {
    if (args.length > max) throw new TypeError(`cx.${name}() has got ${args.length} arguments, and takes only ${max}`);
    return Reflect.apply(member, undefined, args);
  };
}

/** @type {(user: string | null, workflow: Declaration, args: unknown, options?: StartOptions) => string} */
function startAs(user, workflow, args, options = {}) {
  checkStart("cx.start()", workflow, args, options);
  return start(workflow, args, { id: options.id ?? native.id(), again: options.again, user });
}

/** @type {(execution: Execution, workflow: Declaration, args: unknown, options?: StartOptions) => string} */
function startFromRun(execution, workflow, args, options) {
  const { id, user } = execution.run;
  if (options?.id !== id) {
    // `again` isn't hashed, so a new version may add it to a past call.
    const hash = hashOf([workflow, args, options && { ...options, again: undefined }]);
    return execution.call("cx.start", hash, () => startAs(user, workflow, args, options));
  }
  checkStart("cx.start()", workflow, args, options);
  if (options.again === false) throw new TypeError("a run that gives its own id begins anew: drop `again: false`");
  if (execution.step === 1)
    throw new TypeError(
      "a run begins anew only after a wait: await cx.sleep(0), or give its successor an id of its own",
    );
  execution.nextRound = { workflow: nameOf(workflow), args: workflow.args.stringify(args ?? {}) };
  return id;
}

/** @typedef {Pick<import("./tables.js").Run, "status" | "user" | "result">} RunState */

/**
 * Reads a run for `cx.findRun`. If the run is of another workflow, null would say that there is none. So the call then
 * fails at its end, unless it also finds the run by the right workflow, as `findRun(a, id) ?? findRun(b, id)` does.
 * @type {(workflow: Declaration, id: string) => RunState | null}
 */
function readRun(workflow, id) {
  const [run, name] = [findRun(id), nameOf(workflow)];
  // No call can name a workflow that the module no longer has.
  if (!run || (run.status !== "waiting" && !workflows.has(run.workflow))) return null;
  if (run.workflow === name) {
    native.noteLookUp(id, "");
    return { status: run.status, user: run.user, result: run.result };
  }
  const why = `cx.findRun(${name}, ${JSON.stringify(id)}): a run of ${run.workflow} has this id`;
  native.noteLookUp(id, `${native.location() ?? workflow.place}: ${why}`);
  return null;
}

/**
 * Returns the result of `cx.findRun`.
 * @type {(workflow: Declaration, run: RunState | null, dropped?: Execution["dropped"]) => object | null}
 */
function describeRun(workflow, run, dropped) {
  if (!run) return null;
  const { status, result } = run;
  const state = { status, ...starterOf(run) };
  if (status === "done") return { ...state, result: resultOf(workflow, result, dropped) };
  return status === "refused" ? { ...state, error: t.json.parse(`${result}`) } : state;
}

/**
 * Returns who has started a run. Its column `user` has the visitor if there was no user.
 * @type {(run: { user: string | null }) => { user: string | null, visitor?: string }}
 */
function starterOf({ user }) {
  return user?.startsWith("login:") ? { user: null, visitor: user } : { user };
}

/** Journals the result as JSON, because a new version may give it another type.
 * @type {(execution: Execution, workflow: Declaration, id: string) => object | null} */
function findFromRun(execution, workflow, id) {
  const run = execution.call("cx.findRun", hashOf([id, workflow]), () => readRun(workflow, id));
  return describeRun(workflow, run, execution.dropped);
}

/** Returns the `cx` of the calls that aren't steps of runs. @type {(plain: object) => object} */
export function withRuns(plain) {
  const more = {
    /** @type {(workflow: Declaration, args: unknown, options?: StartOptions) => string} */
    start: (workflow, args, options) => startAs(native.user() ?? native.visitor(), workflow, args, options),
    /** @type {(id: string, signal: Signal, value: unknown) => boolean} */
    signal: (id, signal, value) => sendSignal(id, asSignal(signal).name, signal.type.stringify(value)),
    cancelRun,
    /** @type {(workflow: Declaration, id: string) => object | null} */
    findRun: (workflow, id) => describeRun(workflow, readRun(workflow, id)),
  };
  for (const [name, member] of Object.entries(more)) Reflect.set(more, name, withoutExtras(name, member));
  const cx = Object.freeze(Object.defineProperties(more, Object.getOwnPropertyDescriptors(plain)));
  Object.defineProperties(runPrototype, propertiesOfRun(cx));
  return cx;
}

/** Returns the `cx` of a run. @type {(execution: Execution) => object} */
export function createContext(execution) {
  const cx = Object.create(runPrototype);
  return new Proxy(Object.defineProperty(cx, EXECUTION, { value: execution }), AS_OWN);
}

/** Derives the properties of a run's `cx` from that of other calls. @type {(cx: object) => PropertyDescriptorMap} */
function propertiesOfRun(cx) {
  /** @type {(execution: Execution, label: string, perform: (...args: never[]) => unknown) => unknown} */
  const journalled =
    (execution, label, perform) =>
    (/** @type {never[]} */ ...args) =>
      execution.call(label, hashOf(args), () => perform(...args));

  // Each wake-up makes a new `cx`, so its functions are made only when they are read.
  /** @type {Record<string, (execution: Execution) => unknown>} */
  const members = {
    user: ({ run }) => starterOf(run).user,
    visitor: ({ run }) => starterOf(run).visitor ?? null,
    caller: () => null,
    runId: ({ run }) => run.id,
    undo: (execution) => (/** @type {unknown} */ action) => execution.stopping.addCleanUp("cx.undo()", action),
    atEnd: (execution) => (/** @type {unknown} */ action) => execution.stopping.addCleanUp("cx.atEnd()", action),
    run: (execution) => runChild.bind(null, execution),
    start: (execution) => startFromRun.bind(null, execution),
    findRun: (execution) => findFromRun.bind(null, execution),
    sleep: (execution) => sleep.bind(null, execution),
    waitFor: (execution) => waitFor.bind(null, execution),
    peek: (execution) => peek.bind(null, execution),
    accounts(execution) {
      const functions = Object.entries(Reflect.get(cx, "accounts"));
      return Object.fromEntries(
        functions.map(([name, perform]) => [name, journalled(execution, `cx.accounts.${name}`, perform)]),
      );
    },
  };
  for (const name of Object.keys(cx))
    members[name] ??= (execution) => journalled(execution, `cx.${name}`, Reflect.get(cx, name));
  /** @type {PropertyDescriptorMap} */
  const properties = {};
  for (const [name, read] of Object.entries(members)) {
    properties[name] = {
      enumerable: true,
      configurable: true,
      get() {
        return withoutExtras(name, read(Reflect.get(this, EXECUTION)));
      },
    };
  }
  properties.isCancelled = {
    configurable: true,
    get() {
      throw new TypeError("there is no cx.isCancelled, as a cancelled run stops by itself. Clean up in cx.undo()");
    },
  };
  return properties;
}
