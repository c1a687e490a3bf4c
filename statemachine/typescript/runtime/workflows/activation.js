// Wakes a run: replays its journal, executes the steps that are due, and stores what it waits for then.

import { Refusal } from "../errors.js";
import { asType, t } from "../types.js";
import { isFailure, readAnswer } from "./answers.js";
import { ANSWER, SINGLE, findBatch, renewBatch, splitBatch } from "./batches.js";
import { createContext } from "./context.js";
import { CANCEL, Execution, START, TOP_LEVEL_ADVICE, wakeCall } from "./execution.js";
import { convertLent, readLent } from "./lent.js";
import {
  CANCEL_MESSAGE,
  LARGE,
  deleteMessage,
  deleteRows,
  forgetRows,
  hasMessages,
  inboxOf,
  notePeek,
  readMessage,
  readRows,
  send,
  store,
} from "./messages.js";
import { native } from "./native.js";
import { beginAnew, end, inheritCancellation, workflows } from "./runs.js";
import { checkAlone } from "./signals.js";
import { change, findRun, journalOf, select } from "./tables.js";

/** @import { Trigger } from "./execution.js" */
/** @import { Message } from "./messages.js" */
/** @import { Run } from "./tables.js" */
/** @typedef {{stretch: string, bytes: number}[]} Journal */

/** The limit on the messages of one call. */
const MESSAGES_AT_ONCE = 50;
/** What a result counts towards that limit. A batch that needs too much fuel is split (batches.js). */
const RESULT_SHARE = 0.2;
/**
 * The arguments of the timer that wakes a run. With `wait`, it is that wait's timeout, or brings its answer or its
 * `SINGLE` row. Without it, the run only looks for messages.
 */
export const WAKE = {
  run: t.string,
  since: t.int,
  wait: asType(t.string.optional()),
  isRepeated: asType(t.boolean.optional()),
};

/** @type {(cx: object, args: {run: string, since: number, wait?: string, isRepeated?: boolean}) => void} */
export function wake(_, { run: id, since, wait = "", isRepeated = false }) {
  const failures = native.timerFailures();
  const answer = readAnswer(isRepeated);
  const batch = answer && failures === 0 ? findBatch(id) : undefined;
  if (answer && batch && (batch.takesErrors || !isFailure(answer.answer))) {
    const isSameRun = select("select 1 from rsm_runs where id = ? and started_ms = ?", id, since).length > 0;
    return void (isSameRun && send(id, ANSWER + wait, JSON.stringify(answer)));
  }
  forgetRows();
  if (!wait && !hasMessages(id)) return;
  const run = findRun(id);
  if (run?.status !== "waiting" || run.started_ms !== since) return;
  inheritCancellation(run);
  // The timer of this call needs no cancelling.
  if (wait in run.waits) run.waits[wait].timer = null;
  const first = run.waits[START];
  const activation = new Activation(run, first ? [] : journalOf(id));
  if (failures > 0 && !wait) splitBatch(activation.execution);
  if (first) activation.advance(START, first.args);
  else activation.deliverMessages();
  const [result] = wait && hasMessages(id) ? readRows(id, SINGLE + wait) : [];
  if (result) deleteRows(id, SINGLE + wait);
  activation.endWait(wait, { failures, isRepeated, answer, result });
  activation.finish();
}

/** A run during one call: from the replay of its journal until it waits again. */
export class Activation {
  /** The work of this call, in the unit of `MESSAGES_AT_ONCE`. */
  #delivered = 0;
  /** Whether the run has had rows among the messages, a result, and a failed request in this call. */
  #seen = { hadRows: false, hasResult: false, hasError: false };

  /**
   * @param {Run} run
   * @param {Journal} journal
   * @param {[string, number][]} [changes] Gets the past calls and the open waits that now have other values.
   * @param {Execution["dropped"]} [dropped] Gets the values in the journal that this version's types drop.
   */
  constructor(run, journal, changes, dropped) {
    forgetRows();
    const workflow = workflows.get(run.workflow);
    if (!workflow) throw new Error(`run ${JSON.stringify(run.id)}: the module has no workflow ${run.workflow}`);
    const execution = (this.execution = new Execution(run, workflow, createContext));
    execution.changes = changes;
    execution.dropped = dropped;
    const lent = journal.length > 0 ? readLent(run.id) : [];
    if (lent.length > 0) execution.signalWaits = new Map();
    journal.forEach(({ stretch, bytes }) => {
      execution.replay(JSON.parse(stretch));
      execution.countStretch(bytes);
    });
    execution.waits.forEach(({ label }, id) => {
      if (!(id in run.waits)) throw execution.fail(`the code waits for "${label}", which the run has given up`);
    });
    // Another version may have begun the open waits. A pending cancellation drops them before any signal is delivered.
    if (!run.is_cancelled || !execution.stopping.takesCancellation) checkAlone(execution);
    if (lent.length > 0) convertLent(execution, journal, lent);
  }

  /** Counts work towards `MESSAGES_AT_ONCE`, and leaves the rest to another call at that limit. @param {number} share */
  #count(share) {
    const wasBelow = this.#delivered < MESSAGES_AT_ONCE;
    this.#delivered += share;
    if (wasBelow && this.#delivered >= MESSAGES_AT_ONCE) native.after(0, wakeCall(this.execution.run));
  }

  /** Executes and stores a new stretch. @type {(after: string, value: unknown, peeks?: string[]) => void} */
  advance(after, value, peeks) {
    const { execution } = this;
    const stretch = execution.advance(after, value, peeks);
    if (execution.isOver) return;
    checkAlone(execution);
    const json = JSON.stringify(stretch);
    const bytes = native.encodeUtf8(json).length;
    execution.countStretch(bytes);
    const { run, journalShare } = execution;
    // A run at the limit must still be able to stop and clean up.
    if (journalShare > 1 && execution.stopping.phase === "running") {
      throw execution.fail(
        "the journal is too long: it may have 4 MiB, and 10,000 rows or statements. " +
          "Move parts into children with cx.run(), or return after cx.start(itself, args, { id: cx.runId })",
      );
    }
    change("insert into rsm_steps values (?, ?, ?)", run.id, execution.step, json);
    if (journalShare > 0.5) {
      deleteRows(run.id, LARGE);
      store(run.id, LARGE, `${Math.floor(100 * journalShare)}`);
    }
  }

  /** Ends a wait, unless it has ended or goes on. @type {(id: string, trigger: Trigger) => void} */
  endWait(id, trigger) {
    const wait = this.execution.isOver ? undefined : this.execution.waits.get(id);
    // A timer may be from a version in which the wait had a timeout.
    if (!wait || wait.deadline === Infinity) return;
    const event = wait.take ? wait.take(trigger) : { value: trigger.result };
    if (!event) return;
    this.#seen.hasResult ||= Boolean(trigger.result ?? trigger.answer);
    this.#seen.hasError ||= trigger.answer !== undefined && isFailure(trigger.answer.answer);
    this.advance(id, event.value);
  }

  /** Gives the run the messages that it waits for, oldest first. A cancellation goes before them, as they may fail. */
  deliverMessages() {
    const { execution } = this;
    const { id } = execution.run;
    if (!hasMessages(id)) return;
    this.#seen.hadRows = true;
    while (!execution.isOver && this.#delivered < MESSAGES_AT_ONCE) {
      const message = inboxOf(id).find(({ name }) => name[0] === "$" || execution.findReceiver(name));
      if (!message) return;
      const { name } = message;
      const [value, isSignal] = [readMessage(id, message), name[0] !== "$"];
      if (!isSignal) deleteMessage(id, message);
      if (isSignal) this.#deliverSignal(message, value);
      else if (name !== CANCEL_MESSAGE) this.endWait(execution.findReceiver(name) ?? "", { failures: 0, result: value });
      else if (execution.stopping.takesCancellation) this.advance(CANCEL, undefined);
      this.#count(isSignal || name === CANCEL_MESSAGE ? 1 : RESULT_SHARE);
    }
  }

  /**
   * Shows a signal to all its open `cx.peek` in one step. Only if there is none, a `cx.waitFor` takes it.
   * @type {(message: Message, value: string) => void}
   */
  #deliverSignal(message, value) {
    const { execution } = this;
    const peeks = execution.waitsFor(message.name).filter((id) => execution.waits.get(id)?.mode === "peek");
    if (peeks.length > 0) {
      notePeek(execution.run.id, message);
      this.advance(peeks[0], value, peeks);
    } else {
      deleteMessage(execution.run.id, message);
      this.advance(String(execution.findReceiver(message.name)), value);
    }
  }

  /** Ends the run, or stores what it waits for. */
  finish() {
    this.deliverMessages();
    const { execution } = this;
    const { run, outcome, waits, workflow } = execution;
    if (outcome && execution.isOver) {
      execution.stopping.onEnded();
      if ("value" in outcome && execution.nextRound) return beginAnew(run, execution.nextRound);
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
    renewBatch(execution, this.#seen);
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
