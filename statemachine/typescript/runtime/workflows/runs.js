// Starts runs, wakes them, and ends them.
//
// A new run begins in the transaction that starts it. All else reaches a run by a timer, so a run that fails can't undo
// anybody else's call. Signals, the results of children and cancellations are *messages*, which wait in a table until
// the run asks for them.

import { Refusal } from "../errors.js";
import { asType, t } from "../types.js";
import { CANCEL, Execution, START, TOP_LEVEL_ADVICE, wakeCall } from "./execution.js";
import { native } from "./native.js";
import { change, findRun, hasMessage, journalOf, select } from "./tables.js";

/** @import { Declaration } from "../functions.js" */
/** @import { Run } from "./tables.js" */

/** Each wake-up replays the whole journal, within the fuel of one call. A library's request takes the most. */
const [STEPS_MAX, FETCHES_MAX, ROWS_MAX, JOURNAL_BYTES_MAX] = [1_000, 200, 10_000, 4 << 20];
const MESSAGES_AT_ONCE = 50;
const MESSAGES_MAX = 1_000;
const ID_BYTES_MAX = 200;
const HOUR_MS = 3_600_000;
/** How long the id and the result of a run stay after its end. */
const KEPT_MS = 24 * HOUR_MS;
const FORGOTTEN_AT_ONCE = 2_000;
/** The names of messages that aren't signals. The child's id follows `CHILD`. */
export const [CANCEL_MESSAGE, CHILD] = ["$cancel", "$child:"];
const NEXT_MESSAGE = `select number, name, value from rsm_messages
  where run = ? and (name glob '$*' or name in (select value from json_each(?)))
  order by name != '${CANCEL_MESSAGE}', number limit 1`;
export const FORGET = "$forget_runs";
/** The arguments of the timer that wakes a run. Without `wait`, the run only looks for messages. */
export const WAKE = {
  run: t.string,
  since: t.int,
  wait: asType(t.string.optional()),
  isRepeated: asType(t.boolean.optional()),
};

/** @type {Map<string, Declaration>} */
let workflows = new Map();
/** @type {(execution: Execution) => object} */
let createContext;
/** The runs that this call has started, with their arguments. @type {[Activation, string][]} */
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
  if (existing?.status === "cancelled" || (existing?.status === "waiting" && existing.is_cancelled))
    throw new TypeError(`the run ${JSON.stringify(id)} was cancelled, and an id starts only one run: use another id`);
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
    is_cancelled: 0,
  };
  change(
    "insert into rsm_runs values (?, ?, 'waiting', ?, ?, ?, null, null, '{}', 0)",
    id,
    workflow,
    user,
    parent,
    run.started_ms,
  );
  beginSoon(new Activation(run, []), json);
  return id;
}

/** @type {(activation: Activation, args: string) => void} */
function beginSoon(activation, args) {
  newRuns.push([activation, args]);
  native.noteNewRuns();
}

/** Executes the first stretch of each new run, also of those that these start. */
export function beginRuns() {
  for (const [activation, args] of newRuns) {
    activation.advance(START, args);
    activation.finish();
  }
  newRuns = [];
}

/** @type {(cx: object, args: {run: string, since: number, wait?: string, isRepeated?: boolean}) => void} */
export function wake(_, { run: id, since, wait = "", isRepeated = false }) {
  const run = findRun(id);
  if (run?.status !== "waiting" || run.started_ms !== since) return;
  const activation = new Activation(run, journalOf(id));
  activation.deliverMessages();
  const due = activation.execution.isOver ? undefined : activation.execution.waits.get(wait);
  const event = due && (due.take ? due.take(isRepeated) : { value: undefined });
  if (event) activation.advance(wait, event.value);
  activation.finish();
}

/**
 * Stores a message for a run. Returns false if the run has ended.
 * @type {(id: string, name: string, json: string) => boolean}
 */
export function send(id, name, json) {
  if (typeof id !== "string") throw new TypeError("the id of a run must be a string");
  /** @type {{id: string, workflow: string, started_ms: number}[]} */
  const [run] = select("select id, workflow, started_ms from rsm_runs where id = ? and status = 'waiting'", id);
  if (!run) return false;
  const isSignal = !name.startsWith("$");
  const has = (/** @type {string} */ condition, /** @type {unknown} */ value) =>
    select(`select 1 from rsm_messages where run = ? ${condition}`, id, value).length > 0;
  if (isSignal && has("limit 1 offset ?", MESSAGES_MAX - 1)) {
    throw new RangeError(`${MESSAGES_MAX} signals wait for this run already`);
  }
  // If a message of the same kind is pending, its timer serves this one too.
  const isFirst = name.startsWith(CHILD) ? !has("and name glob ? limit 1", `${CHILD}*`) : !hasMessage(id, name);
  if (name === CANCEL_MESSAGE) {
    if (!isFirst) return true;
    change("update rsm_runs set is_cancelled = 1 where id = ?", id);
  }
  const number = "select coalesce(max(number), 0) + 1 from rsm_messages where run = ?";
  change(`insert into rsm_messages values (?, (${number}), ?, ?)`, id, id, name, json);
  const isAwaited = () => Object.values(findRun(id)?.waits ?? {}).some((wait) => wait.message === name);
  if (isFirst && (!isSignal || isAwaited())) native.after(0, wakeCall(run));
  return true;
}

/**
 * Deletes all of a run but its result, and tells its parent.
 * @type {(run: Run, status: Run["status"], result: string | null) => void}
 */
export function end(run, status, result) {
  dropJournal(run);
  /** @type {{name: string}[]} */
  const unread = select("select name from rsm_messages where run = ?", run.id);
  if (unread.length > 0) change("delete from rsm_messages where run = ?", run.id);
  const signal = status === "done" && unread.find(({ name }) => !name.startsWith("$"));
  if (signal) native.log(`run ${JSON.stringify(run.id)} has ended without taking the signal ${signal.name}`);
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
function dropJournal(run) {
  for (const { timer } of Object.values(run.waits)) if (timer) native.cancel(timer);
  change("delete from rsm_steps where run = ?", run.id);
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
  #delivered = 0;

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
      this.#countStretch(bytes);
    }
    this.execution.waits.forEach(({ label }, id) => {
      if (!(id in run.waits)) throw this.execution.fail(`the code waits for "${label}", which the run has given up`);
    });
  }

  /** Counts a further stretch towards the journal's limits. @param {number} bytes */
  #countStretch(bytes) {
    this.#journalBytes += bytes;
    const { step, fetches, rows } = this.execution;
    this.execution.journalShare = Math.max(
      step / STEPS_MAX,
      fetches / FETCHES_MAX,
      rows / ROWS_MAX,
      this.#journalBytes / JOURNAL_BYTES_MAX,
    );
  }

  /** Executes and stores a new stretch. @type {(after: string, value: unknown) => void} */
  advance(after, value) {
    const { execution } = this;
    const stretch = execution.advance(after, value);
    if (execution.isOver) return;
    const json = JSON.stringify(stretch);
    this.#countStretch(native.encodeUtf8(json).length);
    // A run that is at a limit can still clean up after its cancellation.
    const room = execution.stopping.isCancelled ? 1.1 : 1;
    if (execution.journalShare > room) {
      throw execution.fail(
        `the journal is too long: it may have ${STEPS_MAX} steps, ${FETCHES_MAX} fetches, ` +
          `${ROWS_MAX} rows or statements, and 4 MiB. ` +
          "Move parts into children with cx.run(), or return after cx.start(itself, args, { id: cx.runId })",
      );
    }
    change("insert into rsm_steps values (?, ?, ?)", execution.run.id, execution.step, json);
  }

  /** Gives the run the messages that it waits for, oldest first. A cancellation goes before them, as they may fail. */
  deliverMessages() {
    const { execution } = this;
    const { run, waits } = execution;
    if (execution.isOver || select("select 1 from rsm_messages where run = ? limit 1", run.id).length === 0) return;
    while (!execution.isOver && this.#delivered < MESSAGES_AT_ONCE) {
      const signals = [];
      for (const { takesSignal, message } of waits.values()) if (takesSignal?.()) signals.push(message);
      /** @type {{number: number, name: string, value: string}[]} */
      const [message] = select(NEXT_MESSAGE, run.id, JSON.stringify(signals));
      if (!message) return;
      change("delete from rsm_messages where run = ? and number = ?", run.id, message.number);
      if (++this.#delivered === MESSAGES_AT_ONCE) native.after(0, wakeCall(run));
      // The newest step gets a signal, because an older wait may be in a function that has lost a `Promise.race`.
      let receiver = "";
      waits.forEach((wait, id) => {
        const fits = wait.message === message.name && wait.takesSignal?.() !== false;
        if (fits && (!receiver || parseInt(id) > parseInt(receiver))) receiver = id;
      });
      if (receiver) this.advance(receiver, message.value);
      else if (message.name === CANCEL_MESSAGE) {
        if (!execution.stopping.hasCleanUpBegun) cancelChildren(run);
        this.advance(CANCEL, undefined);
      }
    }
  }

  /** Keeps only the run's id, parent and messages. @param {{workflow: string, args: string}} round */
  #beginAnew({ workflow, args }) {
    const { run } = this.execution;
    // The run may have cancelled itself in this call.
    if (findRun(run.id)?.is_cancelled) return end(run, "cancelled", null);
    dropJournal(run);
    if (workflow !== run.workflow) change("update rsm_runs set workflow = ? where id = ?", workflow, run.id);
    const next = new Activation({ ...run, workflow, waits: {} }, []);
    next.#delivered = this.#delivered;
    beginSoon(next, args);
  }

  /** Ends the run, or stores what it waits for. */
  finish() {
    this.deliverMessages();
    const { execution } = this;
    const { run, outcome, waits, workflow } = execution;
    if (outcome && execution.isOver) {
      if ("value" in outcome && execution.nextRound) return this.#beginAnew(execution.nextRound);
      if (execution.nextRound) execution.warn("has thrown, so it doesn't begin anew");
      if ("value" in outcome)
        return end(run, "done", workflow.returns === t.void ? null : workflow.returns.stringify(outcome.value));
      const { error } = outcome;
      return error instanceof Refusal
        ? end(run, "refused", t.json.stringify(error.error))
        : end(run, "cancelled", null);
    }
    if (waits.size === 0)
      throw execution.fail(
        `the run waits for a promise that no fetch, timer, signal or child will settle. ${TOP_LEVEL_ADVICE}`,
      );
    for (const id of Object.keys(run.waits)) {
      if (waits.has(id)) continue;
      const { timer } = run.waits[id];
      if (timer) native.cancel(timer);
      delete run.waits[id];
    }
    change("update rsm_runs set waits = ? where id = ?", JSON.stringify(run.waits), run.id);
  }
}
