// Keeps a signal until the run's code has received it.
//
// A signal whose step makes no call is only *lent*: its value may lie in a `Promise.all` that later loses a race. The
// signal keeps its place in the queue, as a row named `LENT`. When another wait needs it, or the run ends, the journal
// is replayed without that step. If the same code runs, the signal returns to the queue, and the run goes on as if it
// had arrived only now. No replay is needed if its `Promise.all` completes while the code awaits it.
//
// A signal that a callback or an async function has received is used up, because no replay shows what that code meant:
// it may have set a variable to the value that it had. If that has changed no call, it is reported. The exception is a
// wait that had lost its race already. It has only borrowed the signal, and keeps it only if a call depends on it.

import { NOTHING, wakeCall } from "./execution.js";
import { LENT, NEXT_RUN, forgetRows, hasMessages, readRows } from "./messages.js";
import { native } from "./native.js";
import { change, select } from "./tables.js";

/** @import { Activation } from "./activation.js" */
/** @import { Execution, Stretch } from "./execution.js" */
/** @import { Message } from "./messages.js" */
/** @import { Delivery } from "./races.js" */

/**
 * @typedef {object} Loan
 * @property {number} number The signal's position in the queue.
 * @property {string} name
 * @property {number} step The step that has delivered the signal.
 */

/** The number of replays beyond which signals aren't checked one by one, because all must fit one call's fuel. */
const CHECKS_MAX = 8;

export class Loans {
  #activation;
  /** The loans by their steps. @type {Map<number, Loan>} */
  #loans = new Map();

  /**
   * @param {Activation} activation
   * @param {string} [id] The run's id, unless it has no steps yet.
   */
  constructor(activation, id) {
    this.#activation = activation;
    if (!id || !hasMessages(id)) return;
    /** @type {{value: string}[]} */
    const rows = select("select value from rsm_messages where run = ? and name = ?", id, LENT);
    for (const loan of rows.map(({ value }) => JSON.parse(value))) this.#loans.set(loan.step, loan);
  }

  get isEmpty() {
    return this.#loans.size === 0;
  }

  /** Whether `step` has delivered a signal that is still lent. @param {number} step */
  has(step) {
    return this.#loans.has(step);
  }

  /** Whether a wait has borrowed a signal of this name after it had lost a race. @param {string} name */
  isLentToLoser(name) {
    return this.#loans.values().some((loan) => loan.name === name && this.#deliveryOf(loan)?.wasLost);
  }

  /** Lends the queued signal that the last step has delivered. @param {Message} message */
  lend({ number, name }) {
    const { run, step } = this.#activation.execution;
    const loan = { number, name, step };
    this.#loans.set(step, loan);
    setRow(run.id, number, LENT, JSON.stringify(loan));
  }

  /**
   * Runs `execute`, which executes a new step. Uses up the signals whose awaited holder it completes.
   * @param {() => Stretch} execute
   */
  watch(execute) {
    const groups = this.#groupByHolder();
    const watched = groups.map((loans) => ({ loans, isUsed: this.#deliveryOf(loans[0])?.watchHolder() }));
    const stretch = execute();
    for (const { loans, isUsed } of watched)
      if (isUsed?.(stretch.calls.length > 0)) loans.forEach((loan) => this.#end(loan));
    return stretch;
  }

  #groupByHolder() {
    return this.isEmpty ? [] : split([...this.#loans.values()], (loan) => this.#deliveryOf(loan)?.holder);
  }

  /** Whether code has received the signal from a wait that hadn't lost, or later from a variable. @param {Loan} loan */
  #isReceived(loan) {
    const hasResumedCode = this.#activation.execution.resumptions[loan.step - 1] > 0;
    return (hasResumedCode && !this.#deliveryOf(loan)?.wasLost) || this.#isTakenLater(loan);
  }

  /** @param {Loan} loan */
  #isTakenLater(loan) {
    return this.#deliveryOf(loan)?.isTakenLater() ?? false;
  }

  /** Uses a signal up or, with its `value`, returns it to the queue. @type {(loan: Loan, value?: unknown) => void} */
  #end({ number, name, step }, value) {
    const { id } = this.#activation.execution.run;
    this.#loans.delete(step);
    if (value !== undefined) setRow(id, number, name, value);
    else change("delete from rsm_messages where run = ? and number = ?", id, number);
  }

  /** Returns or uses up each lent signal that a wait needs now, and all of them at the end of a run or round. */
  settle() {
    if (this.isEmpty) return;
    /** The step in which a signal's receiver has begun, by the signal's name. @type {Map<string, number>} */
    const receivers = new Map();
    const { execution } = this.#activation;
    const isDue = (/** @type {Loan[]} */ loans) => {
      const delivery = this.#deliveryOf(loans[0]);
      if (delivery?.isHolderAwaited()) return false;
      const { name } = loans[0];
      if (!receivers.has(name)) receivers.set(name, parseInt(execution.findReceiver(name) ?? "0"));
      const since = Number(receivers.get(name));
      return loans.some(({ step }) => since > step) || (since > 0 && delivery?.hasLost());
    };
    // Signals that are alike in holder, name and `#isReceived` form a group.
    const groups = this.#groupByHolder().flatMap((loans) => split(loans, (it) => `${this.#isReceived(it)} ${it.name}`));
    const due = execution.isOver ? groups : groups.filter(isDue);
    const [received, unreceived] = [true, false].map((is) => due.filter(([loan]) => this.#isReceived(loan) === is));
    // A received signal is used up in any case. Its replay only finds out whether to report it.
    const checks = received.reduce((sum, loans) => sum + (this.#isAtomic(loans) ? 1 : loans.length), 0);
    if (checks > CHECKS_MAX) this.#useUpUnchecked(received.flat());
    if (unreceived.length > CHECKS_MAX) this.#decideMany(unreceived.flat());
    for (const loans of due) if (this.has(loans[0].step)) this.#decide(loans);
  }

  /**
   * Requeues the unreceived signals of many groups after one replay, if no code has depended on any of them. Otherwise
   * they stay lent. After a run's last round they are used up instead, as a replay for each group may exhaust the fuel.
   * @param {Loan[]} loans
   */
  #decideMany(loans) {
    const { run, isOver, nextRound } = this.#activation.execution;
    this.#decide(loans, true);
    if (!isOver || nextRound || !this.has(loans[0].step)) return;
    // Only a successor (successors.js) can still get a signal. Try to requeue the signals of each pending Promise.all.
    const held = loans.filter((loan) => this.#deliveryOf(loan)?.isHolderPending());
    if (held.length > 0 && readRows(run.id, NEXT_RUN).length > 0) this.#decide(held, true);
    const rest = loans.filter(({ step }) => this.has(step));
    if (rest.length > 0) this.#useUpUnchecked(rest);
  }

  /** @param {Loan[]} loans */
  #useUpUnchecked(loans) {
    const { execution } = this.#activation;
    execution.warn(`has used up too many signals to check that each has had an effect, such as ${loans[0].name}`);
    loans.forEach((loan) => this.#end(loan));
  }

  /** @type {(loan: Loan) => Delivery | undefined} */
  #deliveryOf({ step }) {
    return this.#activation.execution.deliveries.get(step);
  }

  /**
   * Replays the run without these signals, and returns them or uses them up. With `areMixed`, they are of several
   * groups. They are then returned if no code at all has depended on them, and else stay lent.
   * @type {(loans: Loan[], areMixed?: boolean) => void}
   */
  #decide(loans, areMixed = false) {
    const { execution: real, journal: realJournal } = this.#activation;
    const [{ id }, journal] = [real.run, realJournal.slice()];
    /** @type {Stretch[]} */
    const lent = loans.map(({ step }) => JSON.parse(journal[step - 1].stretch));
    loans.forEach(({ step }, at) => {
      const stretch = JSON.stringify({ time: lent[at].time, after: NOTHING, calls: [] });
      journal[step - 1] = { stretch, bytes: stretch.length };
    });
    const without = this.#activation.tryJournal(journal);
    const [{ name }, delivery] = [loans[0], this.#deliveryOf(loans[0])];
    const names = [...new Set(loans.map((loan) => loan.name))];
    const hasSameEffects = without?.describeEffects() === real.describeEffects();
    const isIdle = hasSameEffects && (real.isOver || names.every((each) => without.findReceiver(each)));
    const runsSameCode = `${without?.resumptions}` === `${real.resumptions}`;
    if (areMixed && !(isIdle && runsSameCode)) return;
    const paths = lent.map(({ after }) => without?.waits.get(after)?.listener?.findPaths());
    // The run still awaits these waits, so their signals may yet make a difference.
    if (isIdle && paths.some((found) => found?.isAwaited)) return;

    this.#activation.countReplay();
    // One signal may have made the difference while another was swallowed, and received signals may cancel out.
    if ((!isIdle || this.#isReceived(loans[0])) && !this.#isAtomic(loans))
      return loans.length > CHECKS_MAX ? this.#useUpUnchecked(loans) : loans.forEach((loan) => this.#decide([loan]));
    const isUnused = isIdle && !this.#isReceived(loans[0]) && (runsSameCode || delivery?.wasLost);
    if (isIdle && !isUnused) this.#reportWaste(loans[0]);
    if (isUnused && !runsSameCode && (!real.isOver || real.nextRound))
      real.warn(`takes the signal ${name} back from a wait that has lost a race, and resets what that has set`);
    if (!isIdle && !real.isOver && delivery?.wasLost)
      real.warn(`has used up the signal ${name} in a wait that has lost a race`);
    loans.forEach((loan, at) => this.#end(loan, isUnused ? lent[at].value : undefined));
    if (!isUnused) return;
    // If either of two signals would have been enough, the second must count as used.
    this.#activation.journal = journal;
    if (real.isOver) return;

    loans.forEach(({ step, name }, at) => {
      change("update rsm_steps set stretch = ? where run = ? and number = ?", journal[step - 1].stretch, id, step);
      reopenWait(without, lent[at].after);
      if (paths[at]?.isLost === false) real.warn(`takes the signal ${name} back from a wait that nothing awaits`);
    });
    this.#activation.execution = without;
  }

  /** Whether a group needs only one check: the run's code gets all its signals at once. @param {Loan[]} loans */
  #isAtomic(loans) {
    return loans.length === 1 || this.#deliveryOf(loans[0])?.holder || loans.every((loan) => this.#isTakenLater(loan));
  }

  /**
   * Reports a signal that code has received without any effect. If nothing awaited that code and the run goes on, only
   * the author knows whether it is a handler or a part of a race, so the run fails.
   * @param {Loan} loan
   */
  #reportWaste(loan) {
    const [{ execution }, delivery] = [this.#activation, this.#deliveryOf(loan)];
    const goesOn = execution.isOver ? execution.nextRound : !execution.stopping.storedPhase;
    if (goesOn && !execution.run.is_cancelled && delivery?.wasAwaited === false && !delivery.isTakenLater())
      throw execution.fail(
        `the signal ${loan.name} went to a callback that nothing awaited, and has changed nothing. If that is a handler, ` +
          "give its cx.waitFor { always: true }. Else put the cx.waitFor itself into a Promise.race",
      );
    execution.warn(`has used up the signal ${loan.name} in code that has changed nothing with it`);
  }
}

/** @type {(loans: Loan[], keyOf: (loan: Loan) => unknown) => Loan[][]} */
function split(loans, keyOf) {
  return [...Map.groupBy(loans, keyOf).values()];
}

/** @type {(id: string, number: number, name: string, value: unknown) => void} */
function setRow(id, number, name, value) {
  change("update rsm_messages set name = ?, value = ? where run = ? and number = ?", name, value, id, number);
  forgetRows();
}

/**
 * Stores a wait again whose signal was taken back, with the rest of its timeout.
 * @type {(execution: Execution, id: string) => void}
 */
function reopenWait({ run, waits }, id) {
  const wait = waits.get(id);
  if (!wait) return;
  const { label, message, deadline = Infinity } = wait;
  // If the signal was delivered in this call, the wait's first timer is still set.
  const { timer: first } = run.waits[id] ?? {};
  if (first) native.cancel(first);
  const timer = deadline < Infinity ? native.after(deadline - Date.now(), wakeCall(run, id)) : null;
  run.waits[id] = { label, message, timer };
}
