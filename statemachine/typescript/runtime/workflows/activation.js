// Wakes a run: replays its journal, executes the steps that are due, and stores what it waits for then.

import { Refusal } from "../errors.js";
import { asType, t } from "../types.js";
import { createContext } from "./context.js";
import { CANCEL, Execution, START, TOP_LEVEL_ADVICE, wakeCall } from "./execution.js";
import { CANCEL_MESSAGE, LARGE, deleteRows, forgetRows, hasMessages, store } from "./messages.js";
import { native } from "./native.js";
import { beginAnew, end, formOf, inheritCancellation, workflows } from "./runs.js";
import { change, findRun, hasMessage, journalOf, select } from "./tables.js";

/** @import { Run } from "./tables.js" */
/** @typedef {{number: number, name: string, value: string}} Message */

const MESSAGES_AT_ONCE = 50;
const NEXT_MESSAGE = `select number, name, value from rsm_messages
  where run = ? and (name glob '$*' or name in (select value from json_each(?)))
  order by name != '${CANCEL_MESSAGE}', number limit 1`;
/** The arguments of the timer that wakes a run. Without `wait`, the run only looks for messages. */
export const WAKE = {
  run: t.string,
  since: t.int,
  wait: asType(t.string.optional()),
  isRepeated: asType(t.boolean.optional()),
};

/** @type {(cx: object, args: {run: string, since: number, wait?: string, isRepeated?: boolean}) => void} */
export function wake(_, { run: id, since, wait = "", isRepeated = false }) {
  const run = findRun(id);
  if (run?.status !== "waiting" || run.started_ms !== since) return;
  if (run.parent !== null && !run.is_cancelled && inheritCancellation(run)) run.is_cancelled = 1;
  // The timer of this call needs no cancelling.
  if (wait in run.waits) run.waits[wait].timer = null;
  const first = run.waits[START];
  const activation = new Activation(run, first ? [] : journalOf(id));
  if (first) activation.advance(START, first.args);
  else activation.deliverMessages();
  const due = activation.execution.isOver ? undefined : activation.execution.waits.get(wait);
  const event = due && (due.take ? due.take(isRepeated) : { value: undefined });
  if (event) activation.advance(wait, event.value);
  activation.finish();
}

/** A run during one call: from the replay of its journal until it waits again. */
export class Activation {
  /** How many messages the run has got in this call. */
  delivered = 0;

  /**
   * @param {Run} run
   * @param {{stretch: string, bytes: number}[]} journal
   * @param {Set<string>} [changes] Gets the past calls that the code now makes with other values.
   */
  constructor(run, journal, changes) {
    forgetRows();
    const workflow = workflows.get(run.workflow);
    if (!workflow) throw new Error(`run ${JSON.stringify(run.id)}: the module has no workflow ${run.workflow}`);
    this.execution = new Execution(run, workflow, formOf(workflow), createContext);
    this.execution.changes = changes;
    journal.forEach(({ stretch, bytes }) => {
      this.execution.replay(JSON.parse(stretch));
      this.execution.countStretch(bytes);
    });
    this.execution.waits.forEach(({ label }, id) => {
      if (!(id in run.waits)) throw this.execution.fail(`the code waits for "${label}", which the run has given up`);
    });
  }

  /** Executes and stores a new stretch. @type {(after: string, value: unknown) => void} */
  advance(after, value) {
    const { execution } = this;
    const stretch = execution.advance(after, value);
    if (execution.isOver) return;
    const json = JSON.stringify(stretch);
    execution.countStretch(native.encodeUtf8(json).length);
    const { run, journalShare } = execution;
    if (journalShare > execution.stopping.journalRoom) {
      throw execution.fail(
        "the journal is too long: it may have 4 MiB, and 10,000 rows or statements. " +
          "Move parts into children with cx.run(), or return after cx.start(itself, args, { id: cx.runId })",
      );
    }
    change("insert into rsm_steps values (?, ?, ?)", run.id, execution.step, json);
    if (journalShare <= 0.5) return;
    deleteRows(run.id, LARGE);
    store(run.id, LARGE, `${Math.floor(100 * journalShare)}`);
  }

  /** Gives the run the messages that it waits for, oldest first. A cancellation goes before them, as they may fail. */
  deliverMessages() {
    const { run } = this.execution;
    if (this.execution.isOver || !hasMessages(run.id)) return;
    while (!this.execution.isOver && this.delivered < MESSAGES_AT_ONCE) {
      const { waits, stopping } = this.execution;
      /** @type {string[]} */
      const signals = [];
      for (const { takesSignal, message = "" } of waits.values())
        if (takesSignal && !signals.includes(message) && hasMessage(run.id, message) && takesSignal())
          signals.push(message);
      /** @type {Message[]} */
      const [message] = select(NEXT_MESSAGE, run.id, JSON.stringify(signals));
      if (!message) return;
      change("delete from rsm_messages where run = ? and number = ?", run.id, message.number);
      if (++this.delivered === MESSAGES_AT_ONCE) native.after(0, wakeCall(run));
      // Of several waits for one signal, that of the newest step gets it.
      let receiver = "";
      waits.forEach((wait, id) => {
        const isNewer = wait.message === message.name && (!receiver || parseInt(id) > parseInt(receiver));
        if (isNewer && wait.takesSignal?.() !== false) receiver = id;
      });
      if (receiver) this.advance(receiver, message.value);
      else if (message.name === CANCEL_MESSAGE && stopping.takesCancellation) this.advance(CANCEL, undefined);
    }
  }

  /** Ends the run, or stores what it waits for. */
  finish() {
    this.deliverMessages();
    const { execution } = this;
    const { run, outcome, waits, workflow } = execution;
    if (outcome && execution.isOver) {
      if ("value" in outcome && execution.nextRound) return beginAnew(run, execution.nextRound, this.delivered);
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
    for (const id in run.waits) {
      run.waits[id].phase = execution.stopping.storedPhase;
      if (waits.has(id)) continue;
      const { timer } = run.waits[id];
      if (timer) native.cancel(timer);
      delete run.waits[id];
    }
    change("update rsm_runs set waits = ? where id = ?", JSON.stringify(run.waits), run.id);
  }
}
