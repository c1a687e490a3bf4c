// Starts runs and ends them. activation.js executes their steps in between.

import { checkOptions } from "../errors.js";
import { t } from "../types.js";
import { ANSWER, CHILD, SINGLE } from "./batches.js";
import { START, wakeCall } from "./execution.js";
import { CANCEL_MESSAGE, LARGE, NEXT_RUN, NOTE, OWN_ROWS, deleteRows, hasMessages, send, unreadSignals } from "./messages.js";
import { native } from "./native.js";
import { askForSuccessor, decideSuccessor, noteBeginning, useStart } from "./successors.js";
import { change, findRun, hasStopped, select } from "./tables.js";

/** @import { Declaration } from "../functions.js" */
/** @import { DroppedValues } from "./dropped.js" */
/** @import { Run } from "./tables.js" */
/** @typedef {{id?: string, again?: boolean}} StartOptions */
/** @typedef {{workflow: string, user: string | null, args: string, again?: boolean}} NewRun */

const ID_BYTES_MAX = 200;
const HOUR_MS = 3_600_000;
/** How long the id and the result of a run stay after its end. */
const KEPT_MS = 24 * HOUR_MS;
const FORGOTTEN_AT_ONCE = 2_000;
export const FORGET = "$forget_runs";

/** The service's workflows by their names. @type {Map<string, Declaration>} */
export const workflows = new Map();

/** @type {(workflow: Declaration) => string} */
export function nameOf(workflow) {
  for (const [name, known] of workflows) if (known === workflow) return name;
  throw new TypeError("the workflow must be among the `workflows` of service()");
}

/**
 * Decodes the stored result of a run. While a version is checked, `dropped` gets the values that are lost in that.
 * @type {(workflow: Declaration, json: string | null, dropped?: DroppedValues) => unknown}
 */
export function resultOf(workflow, json, dropped) {
  dropped?.checkJson(`a result of ${nameOf(workflow)}`, workflow.returns, json ?? "null");
  return workflow.returns === t.void ? undefined : workflow.returns.parse(json ?? "null", "result");
}

/**
 * Throws at an unknown option or argument of `call`, which starts a run.
 * @type {(call: string, workflow: Declaration, args: unknown, options: StartOptions) => void}
 */
export function checkStart(call, workflow, args, options) {
  const name = nameOf(workflow);
  checkOptions(call, options, ["id", "again"]);
  if (options.again !== undefined && (typeof options.again !== "boolean" || options.id === undefined))
    throw new TypeError(`the option \`again\` of ${call} is true or false, and needs an \`id\``);
  const { fields = {} } = workflow.args.description;
  const unknown = Object.keys(args ?? {}).find((field) => !Object.hasOwn(fields, field));
  if (unknown !== undefined) throw new TypeError(`the workflow ${name} has no argument ${unknown}`);
}

/**
 * @type {(declaration: Declaration, args: unknown,
 *   origin: {id: string, user: string | null, parent?: string, again?: boolean}) => string}
 */
export function start(declaration, args, { id, user, parent, again }) {
  const workflow = nameOf(declaration);
  const json = declaration.args.stringify(args ?? {});
  const existing = findRun(id);
  if (!id || !id.isWellFormed() || native.encodeUtf8(id).length > ID_BYTES_MAX) {
    throw new TypeError(`the id of a run must be a text of 1 to ${ID_BYTES_MAX} bytes`);
  }
  const wanted = { workflow, user, args: json, again };
  if (existing) {
    // A cancellation that is on its way down from an ancestor precedes this start.
    if (again && existing.status === "waiting") inheritCancellation(existing);
    const isFree = again && (existing.status !== "waiting" || hasStopped(existing));
    if (existing.workflow !== workflow && !isFree) throw new TypeError(`a run of ${existing.workflow} has this id`);
    if (!replaces(existing, wanted)) return id;
    deleteRows(id, NOTE);
    native.noteLookUp(id, "");
  }
  create(id, wanted, parent ?? null);
  return id;
}

/**
 * Returns whether a new run takes the id of an existing run now. If that still waits, the new run may follow it later.
 * @type {(existing: Run, wanted: NewRun) => boolean}
 */
function replaces(existing, wanted) {
  const isWaiting = existing.status === "waiting";
  if (wanted.again === undefined && (!isWaiting || hasStopped(existing)))
    throw new TypeError(
      `the run ${JSON.stringify(existing.id)} ${isWaiting ? "has stopped" : "has ended"}. Say what its id means: ` +
        "{ id, again: true } for one run at a time, or { id, again: false } for only one",
    );
  if (wanted.again && isWaiting) askForSuccessor(existing.id, wanted, hasStopped(existing));
  return wanted.again === true && !isWaiting;
}

/**
 * Stores a new run, perhaps in place of an ended one.
 * @type {(id: string, wanted: NewRun, parent: string | null) => void}
 */
function create(id, { workflow, user, args }, parent) {
  const started_ms = Date.now();
  /** @type {Run} */
  const run = { id, workflow, status: "waiting", user, parent, started_ms, result: null, waits: {}, is_cancelled: 0 };
  scheduleFirstStep(run, args);
  change(
    `insert into rsm_runs values (?1, ?2, 'waiting', ?3, ?4, ?5, null, null, ?6, 0) on conflict do update
       set (workflow, status, user, parent, started_ms, ended_ms, result, waits, is_cancelled)
         = (?2, 'waiting', ?3, ?4, ?5, null, null, ?6, 0)`,
    id,
    workflow,
    user,
    parent,
    started_ms,
    JSON.stringify(run.waits),
  );
}

/** @type {(run: Run, args: string) => void} */
function scheduleFirstStep(run, args) {
  run.waits[START] = { label: "its first step", timer: native.after(0, wakeCall(run, START)), args };
}

/**
 * Keeps only a run's id, parent and messages, and begins its next round.
 * @type {(run: Run, round: {workflow: string, args: string}) => void}
 */
export function beginAnew(run, { workflow, args }) {
  // The run may have cancelled itself in this call.
  /** @type {Run} */
  const next = { ...run, workflow, waits: {}, is_cancelled: findRun(run.id)?.is_cancelled ?? 0 };
  dropJournal(run);
  // The next round uses the ids of the waits again.
  const ofRound = `name = '${LARGE}' or name glob '${ANSWER}*' or name glob '${SINGLE}*'`;
  change(`delete from rsm_messages where run = ? and (${ofRound})`, run.id);
  if (!next.is_cancelled) {
    deleteRows(run.id, NOTE);
    noteBeginning(run.id);
  }
  scheduleFirstStep(next, args);
  const update = "update rsm_runs set workflow = ?, waits = ? where id = ? and status = 'waiting'";
  change(update, workflow, JSON.stringify(next.waits), run.id);
}

/**
 * Cancels a run at once if a cancellation is on its way down from an ancestor. Otherwise the run could begin new work
 * after `cx.cancelRun` has returned.
 * @type {(run: Run) => void}
 */
export function inheritCancellation(run) {
  if (run.parent === null || run.is_cancelled) return;
  const ancestors = `with recursive ancestors(id) as
    (select ? union select parent from rsm_runs join ancestors using (id) where status = 'waiting')`;
  /** @type {{run: string}[]} */
  const cancelled = select(
    `${ancestors} select run from rsm_runs cross join rsm_messages on run = id
       where id in ancestors and is_cancelled and name = '${CANCEL_MESSAGE}'`,
    run.parent,
  );
  for (let child = run; cancelled.length > 0 && child.parent !== null;) {
    const [parent, message] = [findRun(child.parent), CHILD + child.id];
    const wait = Object.values(parent?.waits ?? {}).find((wait) => wait.message === message);
    if (!parent || !wait || wait.phase) break;
    if (cancelled.some((ancestor) => ancestor.run === parent.id)) {
      if (send(run.id, CANCEL_MESSAGE, "")) run.is_cancelled = 1;
      return;
    }
    child = parent;
  }
}

/**
 * Deletes all of a run but its result and its notes, and tells its parent.
 * @type {(run: Run, status: Run["status"], result: string | null) => void}
 */
export function end(run, status, result) {
  dropJournal(run);
  change(
    "update rsm_runs set status = ?, result = ?, ended_ms = ?, waits = '{}' where id = ?",
    status,
    result,
    Date.now(),
    run.id,
  );
  if (run.parent !== null) send(run.parent, CHILD + run.id, JSON.stringify([status, result]));
  native.every(HOUR_MS, `{"${FORGET}":{}}`);
  if (!hasMessages(run.id)) return;
  const next = decideSuccessor(run.id);
  for (const signal of status === "done" ? unreadSignals(run.id) : [])
    native.log(`run ${JSON.stringify(run.id)} has ended without taking the signal ${signal}`);
  change(`delete from rsm_messages where ${OWN_ROWS} and name not in ('${NOTE}', '${NEXT_RUN}')`, run.id);
  if (!next) return;
  change("delete from rsm_messages where run = ? and name glob '[$#]*' and name != ?", run.id, NEXT_RUN);
  useStart(run.id, next);
  create(run.id, next.run, null);
}

/** @type {(run: Run) => void} */
function dropJournal(run) {
  Object.values(run.waits).forEach(({ timer }) => timer && native.cancel(timer));
  change("delete from rsm_steps where run = ?", run.id);
}

export function forgetEndedRuns() {
  const old = "select id from rsm_runs where ended_ms <= ? limit ?";
  const count = change(`delete from rsm_runs where id in (${old})`, Date.now() - KEPT_MS, FORGOTTEN_AT_ONCE);
  if (count === FORGOTTEN_AT_ONCE) native.after(0, `{"${FORGET}":{}}`);
}
