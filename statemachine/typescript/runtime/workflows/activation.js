// Wakes a run: replays its journal, executes the steps that are due, and stores what it waits for then.

import { Refusal } from "../errors.js";
import { asType, t } from "../types.js";
import { readAnswer } from "./answers.js";
import { ANSWER, SINGLE, findBatch, renewBatch, splitBatch } from "./batches.js";
import { createContext } from "./context.js";
import { CANCEL, Execution, START, TOP_LEVEL_ADVICE, wakeCall } from "./execution.js";
import { Loans } from "./loans.js";
import {
  CANCEL_MESSAGE,
  LARGE,
  deleteRows,
  forgetRows,
  hasMessages,
  inboxOf,
  readRows,
  send,
  store,
  takeMessage,
} from "./messages.js";
import { native } from "./native.js";
import { beginAnew, end, formOf, inheritCancellation, workflows } from "./runs.js";
import { change, findRun, journalOf, select } from "./tables.js";

/** @import { Stretch, Trigger } from "./execution.js" */
/** @import { Message } from "./messages.js" */
/** @import { Run } from "./tables.js" */
/** @typedef {{stretch: string, bytes: number}[]} Journal */

/** The limit on the messages of one call. */
const MESSAGES_AT_ONCE = 50;
/** What a result counts towards that limit. A batch that needs too much fuel is split (batches.js). */
const RESULT_SHARE = 0.2;
/** The arguments of the timer that wakes a run. Without `wait`, the run only looks for messages. */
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
  if (answer && failures === 0 && findBatch(id)) {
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
  if (failures > 0) splitBatch(activation.execution);
  if (first) activation.advance(START, first.args);
  else activation.deliverMessages(wait ? 0 : failures);
  const [result] = wait && hasMessages(id) ? readRows(id, SINGLE + wait) : [];
  if (result) deleteRows(id, SINGLE + wait);
  activation.endWait(wait, { failures, isRepeated, answer, result });
  activation.finish();
}

/** A run during one call: from the replay of its journal until it waits again. */
export class Activation {
  /** How many messages the run has got in this call. */
  delivered = 0;
  /** Whether a child or a request has ended in this call. */
  #hasResult = false;
  /** The signals that a lost wait doesn't get in this call, as its code would make a call. @type {string[]} */
  #withheld = [];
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
    this.execution = new Execution(run, workflow, formOf(workflow), createContext);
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
    const { run, workflow, form, isOver } = this.execution;
    try {
      return this.#replay(new Execution(run, workflow, form, createContext), journal, isOver);
    } catch {
      return undefined;
    }
  }

  /** Executes and stores a new stretch. @type {(after: string, value: unknown) => Stretch} */
  advance(after, value) {
    return this.#record(this.execution.advance(after, value));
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
    if (journalShare > execution.stopping.journalRoom) {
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
    this.#hasResult ||= Boolean(trigger.result ?? trigger.answer);
    if (event) this.advance(id, event.value);
  }

  /**
   * Gives the run the messages that it waits for, oldest first. A cancellation goes before them, as they may fail.
   * `failures` says how often delivering them has failed.
   */
  deliverMessages(failures = 0) {
    const { run } = this.execution;
    if (!hasMessages(run.id)) return;
    for (this.#loans.settle(); !this.execution.isOver && this.delivered < MESSAGES_AT_ONCE; this.#loans.settle()) {
      const isWanted = (/** @type {Message} */ { name }) => this.execution.findReceiver(name) ?? this.#findLoser(name);
      const message = inboxOf(run.id).find((message) => message.name[0] === "$" || isWanted(message));
      if (!message) return;
      const receiver = this.execution.findReceiver(message.name);
      const isResult = message.name[0] === "$" && message.name !== CANCEL_MESSAGE;
      if (isResult) {
        this.endWait(receiver ?? "", { failures, result: takeMessage(run.id, message) });
      } else if (message.name === CANCEL_MESSAGE) {
        takeMessage(run.id, message);
        if (this.execution.stopping.takesCancellation) this.advance(CANCEL, undefined);
      } else if (receiver) {
        this.#deliverSignal(message, receiver);
      } else {
        this.#lendToLoser(message, String(this.#findLoser(message.name)));
      }
      this.delivered += isResult ? RESULT_SHARE : 1;
      if (this.delivered >= MESSAGES_AT_ONCE) native.after(0, wakeCall(run));
    }
  }

  /**
   * Returns a lost wait that may borrow a signal, as code would see the value, such as a `.then` that sets a flag.
   * Lending only one signal of a name keeps a long queue out of the journal.
   * @type {(name: string) => string | undefined}
   */
  #findLoser(name) {
    const { execution } = this;
    if (this.#withheld.includes(name) || this.#loans.isLentToLoser(name)) return undefined;
    return execution.waitsFor(name).findLast((id) => execution.waits.get(id)?.listener?.findPaths().hasCode);
  }

  /** @type {(message: Message, receiver: string) => void} */
  #deliverSignal(message, receiver) {
    const { execution } = this;
    const value = takeMessage(execution.run.id, message);
    let hasCalls = false;
    execution.follow(receiver, () => (hasCalls = this.advance(receiver, value).calls.length > 0));
    if (!hasCalls && !execution.isOver && execution.deliveries.get(execution.step)?.isSeen === false)
      this.#loans.lend(message);
  }

  /**
   * Lends a signal to a wait that has lost a race, unless its code would make a call: a lost branch must not pay.
   * @type {(message: Message, loser: string) => void}
   */
  #lendToLoser(message, loser) {
    const { execution } = this;
    const { run, workflow, form } = execution;
    const stretch = { time: Date.now(), after: loser, value: readRows(run.id, message.name, 1)[0], calls: [] };
    try {
      // As a replay, the stretch can have no effect.
      execution.follow(loser, () => execution.replay(stretch, false));
    } catch {
      this.execution = this.#replay(new Execution(run, workflow, form, createContext), this.journal, false);
      this.#withheld.push(message.name);
      const advice = "If that wait is a handler, give it { always: true }";
      return execution.warn(`keeps the signal ${message.name} from a wait that has lost a race. ${advice}`);
    }
    takeMessage(run.id, message);
    this.#record(stretch);
    this.#loans.lend(message);
  }

  /** Ends the run, or stores what it waits for. */
  finish() {
    this.deliverMessages();
    const { execution } = this;
    const { run, outcome, waits, workflow } = execution;
    if (outcome && execution.isOver) {
      execution.stopping.onEnded?.();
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
    renewBatch(execution, this.#hasResult);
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
