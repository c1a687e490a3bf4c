// Starts runs, wakes them, and ends them.
//
// A new run begins in the transaction that starts it. All else reaches a run by a timer, so a run that fails can't undo
// anybody else's call. Signals, the results of children and cancellations are *messages*, which wait in a table until
// the run asks for them.

import { Cancelled, Refusal } from "../errors.js";
import { asType, t } from "../types.js";
import { CANCEL, Execution, START, wakeCall } from "./execution.js";
import { native } from "./native.js";
import { change, findRun, journalOf, select } from "./tables.js";

/** @import { Declaration } from "../functions.js" */
/** @import { Run } from "./tables.js" */

/** Each wake-up replays the whole journal, within the fuel of one call. A library's request takes the most. */
const [STEPS_MAX, FETCHES_MAX, JOURNAL_BYTES_MAX] = [1_000, 200, 4 << 20];
const MESSAGES_MAX = 1_000;
const ID_BYTES_MAX = 200;
const HOUR_MS = 3_600_000;
/** How long the id and the result of a run stay after its end. */
const KEPT_MS = 24 * HOUR_MS;
const FORGOTTEN_AT_ONCE = 2_000;
/** The names of messages that aren't signals. The child's id follows `CHILD`. */
export const [CANCEL_MESSAGE, CHILD] = ["$cancel", "$child:"];
export const FORGET = "$forget_runs";
/** The arguments of the timer that wakes a run. Without `wait`, the run only looks for messages. */
export const WAKE = { run: t.string, wait: asType(t.string.optional()), doubtedSince: asType(t.int.optional()) };

/** @type {Map<string, Declaration>} */
let workflows = new Map();
/** @type {(execution: Execution) => object} */
let createContext;
/** The runs that this call has started, with their arguments. @type {[Run, string][]} */
let newRuns = [];

/** @type {(named: [string, Declaration][], context: typeof createContext) => void} */
export function register(named, context) {
  [workflows, createContext] = [new Map(named), context];
}

/** @type {(workflow: Declaration) => string} */
export function nameOf(workflow) {
  for (const [name, known] of workflows) if (known === workflow) return name;
  throw new TypeError("the workflow must be among the `workflows` of service()");
}

/**
 * @type {(declaration: Declaration, args: unknown, origin: {id: string, user: string | null, parent?: string}) =>
 *   string}
 */
export function start(declaration, args, { id, user, parent }) {
  const [workflow, json, existing] = [nameOf(declaration), declaration.args.stringify(args ?? {}), findRun(id)];
  if (!id || !id.isWellFormed() || native.encodeUtf8(id).length > ID_BYTES_MAX) {
    throw new TypeError(`the id of a run must be a text of 1 to ${ID_BYTES_MAX} bytes`);
  }
  if (existing && existing.workflow !== workflow) throw new TypeError(`a run of ${existing.workflow} has this id`);
  if (existing) return id;
  /** @type {Run} */
  const run = {
    id,
    workflow,
    status: "waiting",
    user,
    parent: parent ?? null,
    started_ms: Date.now(),
    result: null,
    waits: {},
  };
  change(
    "insert into rsm_runs values (?, ?, 'waiting', ?, ?, ?, null, null, '{}')",
    id,
    workflow,
    user,
    parent,
    run.started_ms,
  );
  newRuns.push([run, json]);
  native.noteNewRuns();
  return id;
}

/** Executes the first stretch of each new run, also of those that these start. */
export function beginRuns() {
  for (const [run, args] of newRuns) {
    const activation = new Activation(run, []);
    activation.advance(START, args);
    activation.finish();
  }
  newRuns = [];
}

/** @type {(cx: object, args: {run: string, wait?: string, doubtedSince?: number}) => void} */
export function wake(_, { run: id, wait = "", doubtedSince }) {
  const run = findRun(id);
  if (run?.status !== "waiting") return;
  const activation = new Activation(run, journalOf(id));
  activation.deliverMessages();
  const due = activation.execution.outcome ? undefined : activation.execution.waits.get(wait);
  const event = due && (due.take ? due.take(doubtedSince) : { value: undefined });
  if (event) activation.advance(wait, event.value);
  activation.finish();
}

/**
 * Stores a message for a run. Returns false if the run has ended.
 * @type {(id: string, name: string, json: string) => boolean}
 */
export function send(id, name, json) {
  const run = findRun(id);
  if (run?.status !== "waiting") return false;
  /** @type {{count: number, last: number | null}[]} */
  const [{ count, last }] = select("select count(*) count, max(number) last from rsm_messages where run = ?", id);
  if (count >= MESSAGES_MAX && !name.startsWith("$"))
    throw new RangeError(`${MESSAGES_MAX} signals wait for this run already`);
  if (name === CANCEL_MESSAGE && select("select 1 from rsm_messages where run = ? and name = ?", id, name).length)
    return true;
  change("insert into rsm_messages values (?, ?, ?, ?)", id, (last ?? 0) + 1, name, json);
  const isAwaited = name === CANCEL_MESSAGE || Object.values(run.waits).some((wait) => wait.message === name);
  if (isAwaited) native.after(0, wakeCall(run));
  return true;
}

/**
 * Deletes all of a run but its result, and tells its parent.
 * @type {(run: Run, status: Run["status"], result: string | null) => void}
 */
export function end(run, status, result) {
  for (const { timer } of Object.values(run.waits)) if (timer) native.cancel(timer);
  for (const table of ["rsm_steps", "rsm_messages"]) change(`delete from ${table} where run = ?`, run.id);
  change(
    "update rsm_runs set status = ?, result = ?, ended_ms = ?, waits = '{}' where id = ?",
    status,
    result,
    Date.now(),
    run.id,
  );
  if (run.parent !== null) send(run.parent, CHILD + run.id, JSON.stringify([status, result]));
  native.every(HOUR_MS, `{"${FORGET}":{}}`);
}

/** @type {(run: Run) => void} */
export function cancelChildren(run) {
  for (const { message } of Object.values(run.waits))
    if (message?.startsWith(CHILD)) send(message.slice(CHILD.length), CANCEL_MESSAGE, "");
}

export function forgetEndedRuns() {
  const old = "select id from rsm_runs where ended_ms <= ? limit ?";
  const count = change(`delete from rsm_runs where id in (${old})`, Date.now() - KEPT_MS, FORGOTTEN_AT_ONCE);
  if (count === FORGOTTEN_AT_ONCE) native.after(0, `{"${FORGET}":{}}`);
}

/** A run during one call: from the replay of its journal until it waits again. */
export class Activation {
  #journalBytes = 0;

  /**
   * @param {Run} run
   * @param {{stretch: string, bytes: number}[]} journal
   */
  constructor(run, journal) {
    const workflow = workflows.get(run.workflow);
    if (!workflow) throw new Error(`run ${JSON.stringify(run.id)}: the module has no workflow ${run.workflow}`);
    this.execution = new Execution(run, workflow, createContext);
    for (const { stretch, bytes } of journal) {
      this.execution.replay(JSON.parse(stretch));
      this.#journalBytes += bytes;
    }
    for (const [id, { label }] of this.execution.waits) {
      if (!(id in run.waits)) throw this.execution.fail(`the code waits for "${label}", which the run has given up`);
    }
  }

  /** Executes and stores a new stretch. @type {(after: string, value: unknown) => void} */
  advance(after, value) {
    const { execution } = this;
    const stretch = execution.advance(after, value);
    if (execution.outcome) return;
    const json = JSON.stringify(stretch);
    this.#journalBytes += native.encodeUtf8(json).length;
    // A run that is at a limit can still clean up after its cancellation.
    const room = execution.isCancelled ? 1.1 : 1;
    if (
      Math.max(execution.step / STEPS_MAX, execution.fetches / FETCHES_MAX, this.#journalBytes / JOURNAL_BYTES_MAX) >
      room
    ) {
      throw execution.fail(
        `the journal is too long: it may have ${STEPS_MAX} steps, ${FETCHES_MAX} fetches and 4 MiB of rows and answers. ` +
          "Move parts into children with cx.run(), or let the run return after cx.start() of a successor",
      );
    }
    change("insert into rsm_steps values (?, ?, ?)", execution.run.id, execution.step, json);
  }

  /** Gives the run the messages that it waits for, oldest first. */
  deliverMessages() {
    const { execution } = this;
    while (!execution.outcome) {
      // The newest step gets a signal, because an older wait may have lost a `Promise.race`.
      const waits = [...execution.waits]
        .filter(([, wait]) => wait.message)
        .sort(([a], [b]) => parseInt(b) - parseInt(a));
      const names = JSON.stringify([CANCEL_MESSAGE, ...waits.map(([, wait]) => wait.message)]);
      const wanted = "run = ? and name in (select value from json_each(?))";
      /** @type {{number: number, name: string, value: string}[]} */
      const [message] = select(
        `select number, name, value from rsm_messages where ${wanted} order by number limit 1`,
        execution.run.id,
        names,
      );
      if (!message) return;
      change("delete from rsm_messages where run = ? and number = ?", execution.run.id, message.number);
      const wait = waits.find(([, wait]) => wait.message === message.name);
      if (wait) this.advance(wait[0], message.value);
      else if (!execution.isCancelled) {
        cancelChildren(execution.run);
        this.advance(CANCEL, undefined);
      }
    }
  }

  /** Ends the run, or stores what it waits for. */
  finish() {
    this.deliverMessages();
    const { execution } = this;
    const { run, outcome, waits, workflow } = execution;
    // A promise may get its handler after a later wait. So its error counts only if the run has no future.
    const unhandled = native.takeUnhandled().filter((error) => !(error instanceof Cancelled));
    if (outcome && "error" in outcome) {
      if (outcome.error instanceof Cancelled) return end(run, "cancelled", null);
      if (outcome.error instanceof Refusal) return end(run, "refused", t.json.stringify(outcome.error.error));
      throw execution.fail(native.describeError(outcome.error));
    }
    if ((outcome || waits.size === 0) && unhandled.length > 0) throw execution.fail(native.describeError(unhandled[0]));
    if (outcome)
      return end(run, "done", workflow.returns === t.void ? null : workflow.returns.stringify(outcome.value));
    if (waits.size === 0)
      throw execution.fail("the run waits for a promise that no fetch, timer, signal or child will settle");
    for (const [id, { timer }] of Object.entries(run.waits).filter(([id]) => !waits.has(id))) {
      if (timer) native.cancel(timer);
      delete run.waits[id];
    }
    change("update rsm_runs set waits = ? where id = ?", JSON.stringify(run.waits), run.id);
  }
}
