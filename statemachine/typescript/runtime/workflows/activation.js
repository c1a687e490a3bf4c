// Wakes a run: replays its journal, executes the steps that are due, and stores what it waits for then.

import { Refusal } from "../errors.js";
import { asType, t } from "../types.js";
import { isFailure, readAnswer } from "./answers.js";
import { ANSWER, SINGLE, findBatch, renewBatch, splitBatch } from "./batches.js";
import { createContext } from "./context.js";
import { CANCEL, Execution, START, TOP_LEVEL_ADVICE, wakeCall } from "./execution.js";
import { Loans } from "./loans.js";
import {
  CANCEL_MESSAGE,
  LARGE,
  WITHHELD,
  deleteMessage,
  deleteRows,
  forgetRows,
  hasMessages,
  inboxOf,
  readMessage,
  readRows,
  send,
  store,
} from "./messages.js";
import { native } from "./native.js";
import { beginAnew, end, inheritCancellation, workflows } from "./runs.js";
import { change, findRun, journalOf, select } from "./tables.js";

/** @import { Stretch, Trigger } from "./execution.js" */
/** @import { Message } from "./messages.js" */
/** @import { Run } from "./tables.js" */
/** @typedef {{stretch: string, bytes: number}[]} Journal */

/** The limit on the messages of one call. */
const MESSAGES_AT_ONCE = 50;
/** What a result counts towards that limit. A batch that needs too much fuel is split (batches.js). */
const RESULT_SHARE = 0.2;
/** What a further replay counts towards that limit. */
const REPLAY_SHARE = 25;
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
  if (run.parent !== null && !run.is_cancelled && inheritCancellation(run)) run.is_cancelled = 1;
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
  delivered = 0;
  /** Whether the run has had rows among the messages, a result, and a failed request in this call. */
  #seen = { hadRows: false, hasResult: false, hasError: false };
  #loans;

  /**
   * @param {Run} run
   * @param {Journal} journal
   * @param {Set<string>} [changes] Gets the past calls and the open waits that now have other values.
   */
  constructor(run, journal, changes) {
    forgetRows();
    const workflow = workflows.get(run.workflow);
    if (!workflow) throw new Error(`run ${JSON.stringify(run.id)}: the module has no workflow ${run.workflow}`);
    /** The stretches so far, with those of this call. */
    this.journal = journal;
    this.#loans = new Loans(this, journal.length > 0 ? run.id : undefined);
    this.execution = new Execution(run, workflow, createContext);
    this.execution.changes = changes;
    this.#replay(this.execution, journal, false);
    this.execution.waits.forEach(({ label }, id) => {
      if (!(id in run.waits)) throw this.execution.fail(`the code waits for "${label}", which the run has given up`);
    });
  }

  /** @type {(execution: Execution, journal: Journal, mayEnd: boolean) => Execution} */
  #replay(execution, journal, mayEnd) {
    journal.forEach(({ stretch: json, bytes }, at) => {
      const stretch = JSON.parse(json);
      if (this.#loans.has(at + 1)) execution.follow(stretch.after, () => execution.replay(stretch, mayEnd));
      else execution.replay(stretch, mayEnd);
      execution.countStretch(bytes);
    });
    return execution;
  }

  /** Replays another journal of the run. Undefined if the code doesn't fit it. @param {Journal} journal */
  tryJournal(journal) {
    const { run, workflow, isOver } = this.execution;
    try {
      return this.#replay(new Execution(run, workflow, createContext), journal, isOver);
    } catch {
      return undefined;
    }
  }

  /** Executes and stores a new stretch. @type {(after: string, value: unknown) => Stretch} */
  advance(after, value) {
    return this.#record(this.#loans.watch(() => this.execution.advance(after, value)));
  }

  /** Counts a further replay that has decided something. Any other would make the run wake itself for ever. */
  countReplay() {
    this.#count(REPLAY_SHARE);
  }

  /** Counts work towards `MESSAGES_AT_ONCE`, and leaves the rest to another call at that limit. @param {number} share */
  #count(share) {
    const wasBelow = this.delivered < MESSAGES_AT_ONCE;
    this.delivered += share;
    if (wasBelow && this.delivered >= MESSAGES_AT_ONCE) native.after(0, wakeCall(this.execution.run));
  }

  /** @param {Stretch} stretch */
  #record(stretch) {
    const { execution } = this;
    if (execution.isOver && this.#loans.isEmpty) return stretch;
    const json = JSON.stringify(stretch);
    const bytes = native.encodeUtf8(json).length;
    this.journal.push({ stretch: json, bytes });
    if (execution.isOver) return stretch;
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
    return stretch;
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
    const { run } = this.execution;
    if (!hasMessages(run.id)) return;
    this.#seen.hadRows = true;
    for (this.#loans.settle(); !this.execution.isOver && this.delivered < MESSAGES_AT_ONCE; this.#loans.settle()) {
      const isWanted = (/** @type {Message} */ { name }) => this.execution.findReceiver(name) ?? this.#findLoser(name);
      const message = inboxOf(run.id).find((message) => message.name[0] === "$" || isWanted(message));
      if (!message) return;
      const receiver = this.execution.findReceiver(message.name);
      const [value, isSignal] = [readMessage(run.id, message), message.name[0] !== "$"];
      if (!isSignal) deleteMessage(run.id, message);
      if (message.name === CANCEL_MESSAGE) {
        if (this.execution.stopping.takesCancellation) this.advance(CANCEL, undefined);
      } else if (!isSignal) this.endWait(receiver ?? "", { failures: 0, result: value });
      else if (receiver) this.#deliverSignal(message, receiver, value);
      else this.#lendToLoser(message, String(this.#findLoser(message.name)), value);
      this.#count(isSignal || message.name === CANCEL_MESSAGE ? 1 : RESULT_SHARE);
    }
  }

  /**
   * Returns a lost wait that may borrow a signal, as code would see the value, such as a `.then` that sets a flag.
   * Lending only one signal of a name keeps a long queue out of the journal.
   * @type {(name: string) => string | undefined}
   */
  #findLoser(name) {
    const { execution } = this;
    const ids = execution.waitsFor(name);
    if (ids.length === 0 || this.#loans.isLentToLoser(name)) return undefined;
    const withheld = readRows(execution.run.id, WITHHELD);
    return ids.findLast((id) => {
      const { site, listener } = execution.waits.get(id) ?? {};
      return !withheld.includes(`${name} ${site}`) && listener?.findPaths().hasCode;
    });
  }

  /** @type {(message: Message, receiver: string, value: string) => void} */
  #deliverSignal(message, receiver, value) {
    const { execution } = this;
    let hasCalls = false;
    execution.follow(receiver, () => (hasCalls = this.advance(receiver, value).calls.length > 0));
    const { isSeen = true } = execution.deliveries.get(execution.step) ?? {};
    if (hasCalls || isSeen || execution.isOver) deleteMessage(execution.run.id, message);
    else this.#loans.lend(message);
  }

  /**
   * Lends a signal to a wait that has lost a race, if its code only sets variables. A lost branch must not pay, and a
   * value that it returns would reach nobody.
   * @type {(message: Message, loser: string, value: string) => void}
   */
  #lendToLoser(message, loser, value) {
    const { execution } = this;
    const [{ run, workflow }, site] = [execution, execution.waits.get(loser)?.site];
    const stretch = { time: Date.now(), after: loser, value, calls: [] };
    try {
      // As a replay, the stretch can have no effect.
      execution.follow(loser, () => execution.replay(stretch, false));
    } catch {
      // The code has made a call, and there is no delivery.
    }
    if (execution.deliveries.get(this.journal.length + 1)?.isHandled) {
      this.#record(stretch);
      return this.#loans.lend(message);
    }
    this.countReplay();
    this.execution = this.#replay(new Execution(run, workflow, createContext), this.journal, false);
    store(run.id, WITHHELD, `${message.name} ${site}`);
    const advice = "If that wait is a handler, give it { always: true }";
    execution.warn(`keeps the signal ${message.name} from a wait that has lost a race. ${advice}`);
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
