// How a run stops when it is cancelled, or when its function ends while other branches still wait.
//
// Some waits are *work*: their result must be known before anything is undone. A stopping run lets its work finish.
// Then its sleeps and its waits for signals throw `Cancelled`. The function's end drops all other waits.
//
// A branch *cleans up* from the moment that it gets `Cancelled`, or reads a true `cx.isCancelled`. The engine marks that
// branch, and promises pass the mark on to all code that follows from it (quickjs/hooks/marks.patch). The requests,
// pauses and children that a marked branch begins are work, so a refund outlasts the function, and a sibling's pause
// doesn't.

import { Cancelled } from "../../errors.js";
import { isEnding } from "../execution.js";
import { cancelChildren } from "../messages.js";
import { native } from "../native.js";

/** @import { Execution } from "../execution.js" */

/**
 * @typedef {object} Marks
 * @property {boolean} [isWork] Whether the run must neither end nor clean up before this wait: a request that may change
 *   something, the pause before its next attempt, a child that is being cancelled, or a part of the clean-up.
 * @property {boolean} [invitesRetry] Whether work has ended with an answer after which libraries pause and try again.
 * @property {boolean} [isInCleanUp] Whether its branch was cleaning up.
 */
/** @typedef {import("../execution.js").Wait & Marks} Wait */

/** @type {(wait: Wait) => boolean} */
const isRequest = ({ kind }) => kind === "read" || kind === "write";

/** @type {(execution: Execution) => Stopping} */
export const stoppingOf = (execution) => /** @type {Stopping} */ (execution.stopping);

/** With this many steps or requests, a journal counts as full for a cancellation. */
const [FULL_STEPS, FULL_FETCHES] = [1_000, 200];
const INTERRUPTIONS_MAX = 3;
/** From this share of the journal's limits on, a cancellation keeps the rest for the clean-up. */
const URGENT_SHARE = 0.6;
/** The limits that tell pauses from deadlines and from endless loops. */
const [RETRY_PAUSE_MAX_MS, CLEAN_UP_PAUSE_MAX_MS, LATE_PAUSES_MAX] = [60_000, 3_600_000, 20];

export class Stopping {
  /** Whether any branch has begun to clean up. From then on, a further cancellation spares all children. */
  hasCleanUpBegun = false;
  takesCancellation = true;
  /** The wait whose end has begun the current stretch. @type {Wait | undefined} */
  lastWait;
  #execution;
  #fetches = 0;
  /** How full the journal was before the current stretch, by its steps and requests. */
  #countedShare = 0;
  #cancellations = 0;
  /** The waits that will throw `Cancelled` when no work is under way. @type {((error: Error) => void)[]} */
  #interrupted = [];
  /** How often waits have thrown `Cancelled`. */
  #interruptions = 0;
  /** The workflows of the children that a cancellation has reached. @type {string[]} */
  #stoppedWorkflows = [];
  /** How many pauses have delayed the end or the cancellation. */
  #latePauses = 0;

  /** @param {Execution} execution */
  constructor(execution) {
    this.#execution = execution;
  }

  /** @returns {Map<string, Wait>} */
  get #waits() {
    return this.#execution.waits;
  }

  get isOver() {
    return this.#execution.outcome !== undefined && !this.isWorking;
  }

  /** A run that is at a limit can still clean up after its cancellation. */
  get journalRoom() {
    return this.isCancelled ? 1.1 : 1;
  }

  /** @param {() => Promise<unknown>} call */
  begin(call) {
    call().then(
      (value) => (this.#execution.outcome = { value }),
      (error) => (isEnding(error) ? (this.#execution.outcome = { error }) : this.onError(error)),
    );
  }

  admits() {
    return true;
  }

  /** @param {Wait} wait */
  onWaitBegun(wait) {
    if (isRequest(wait)) {
      this.#fetches++;
      wait.isWork = wait.kind === "write" || this.isReadWork;
    } else if (wait.kind === "timeout") wait.isWork = this.isPauseWork(wait.delay ?? 0);
    else if (wait.kind === "child") wait.isWork = this.isCancelled || this.hasCleanUpBegun;
    if (this.isInCleanUp) wait.isInCleanUp = true;
  }

  /** @type {(wait: Wait, value: unknown) => void} */
  onWaitEnded(wait, value) {
    this.lastWait = wait;
    if (wait.isInCleanUp) this.enterCleanUp();
    if (wait.isWork && wait.kind === "timeout") this.countPause();
    if (!wait.isWork || !isRequest(wait)) return;
    const { status } = Object(value);
    wait.invitesRetry = !status || status >= 500 || [408, 409, 429].includes(status);
  }

  /** @param {unknown} error */
  onError(error) {
    this.#execution.fail(native.describeError(error));
  }

  endStretch() {
    this.stopWaiting();
    this.#countedShare = Math.max(this.#execution.step / FULL_STEPS, this.#fetches / FULL_FETCHES);
  }

  get isCancelled() {
    return this.#cancellations > 0;
  }

  /** Whether the run was cancelled, or its function has thrown. */
  get isAborting() {
    const { outcome } = this.#execution;
    return this.isCancelled || (outcome !== undefined && "error" in outcome);
  }

  get isWorking() {
    const waits = this.#waits;
    return waits.size > 0 && waits.values().some((wait) => wait.isWork);
  }

  /** Whether the running branch cleans up. */
  get isInCleanUp() {
    return this.hasCleanUpBegun && native.isMarked();
  }

  /** Notes that the running branch cleans up. */
  enterCleanUp() {
    this.hasCleanUpBegun = true;
    native.mark();
  }

  /** Turns the requests and children that are under way into work, so that their branches can undo them. */
  cancel() {
    if (!this.#execution.replaying && !this.hasCleanUpBegun) cancelChildren(this.#execution.run);
    this.lastWait = undefined;
    this.#cancellations++;
    for (const wait of this.#waits.values()) {
      if (isRequest(wait)) wait.isWork = true;
      if (!wait.child || this.hasCleanUpBegun) continue;
      wait.isWork = true;
      if (!this.#stoppedWorkflows.includes(wait.child)) this.#stoppedWorkflows.push(wait.child);
    }
  }

  /** Whether a new GET is work. It may be a part of a refund, but also of an endless poll. */
  get isReadWork() {
    const { outcome } = this.#execution;
    const journalShare = Math.max(this.#execution.journalShare, this.#countedShare);
    if (this.isInCleanUp) return !outcome || journalShare < 1;
    return this.#cancellations === 1 && this.#interruptions === 0 && !outcome && journalShare <= URGENT_SHARE;
  }

  /** Whether a new timeout is work: a pause between a library's attempts, or within a clean-up. @param {number} ms */
  isPauseWork(ms) {
    const isPause = this.isInCleanUp
      ? ms <= CLEAN_UP_PAUSE_MAX_MS
      : ms <= RETRY_PAUSE_MAX_MS && this.lastWait?.invitesRetry === true;
    return isPause && this.#latePauses < LATE_PAUSES_MAX;
  }

  /** Counts a pause that was work, and has ended. */
  countPause() {
    if (this.#execution.outcome || this.isCancelled) this.#latePauses++;
  }

  /**
   * Keeps a limiter or a retry from going on with the work of cancelled children. Returns whether a new child of
   * `workflow` may start, and otherwise gives `Cancelled` to `reject`.
   * @type {(workflow: string, reject: (error: Error) => void) => boolean}
   */
  admitChild(workflow, reject) {
    if (!this.#stoppedWorkflows.includes(workflow)) {
      if (this.isCancelled && !this.hasCleanUpBegun)
        this.#execution.warn(`starts ${workflow} after its cancellation, without having checked cx.isCancelled`);
      return true;
    }
    this.#execution.warn(`is cancelled, so cx.run() starts no further ${workflow}`);
    if (this.#interruptions > 0) this.#throwInto(reject);
    else this.interruptAfterWork(reject);
    return false;
  }

  /** @param {(error: Error) => void} reject */
  interruptAfterWork(reject) {
    this.#interrupted.push(reject);
  }

  /** Ends a stretch. Keeps time and signals from continuing a function that has ended or was cancelled. */
  stopWaiting() {
    const execution = this.#execution;
    while (this.isCancelled || execution.outcome) {
      const [{ outcome }, waits] = [execution, this.#waits];
      for (const [id, { label, interrupt, isWork, kind, isInCleanUp }] of waits) {
        const isDropped = outcome && !isWork && kind !== "deadline";
        if (interrupt && isInCleanUp)
          execution.warn(`is stopping, so ${label} doesn't wait. A clean-up can pause with setTimeout`);
        if (interrupt) this.interruptAfterWork(interrupt);
        else if (isDropped) this.#logDropped(label);
        if (interrupt || isDropped) waits.delete(id);
      }
      const mayThrow = !outcome || (this.isAborting && this.#interruptions === 0);
      if (!mayThrow && this.isAborting && this.#interrupted.splice(0).length > 0)
        this.#logDropped("a sleep or a signal");
      if (!mayThrow || this.isWorking || this.#interrupted.length === 0) return;
      if (++this.#interruptions > INTERRUPTIONS_MAX)
        throw execution.fail(
          "the code keeps waiting after `Cancelled`: rethrow it, and check cx.isCancelled in queued tasks",
        );
      for (const reject of this.#interrupted.splice(0)) this.#throwInto(reject);
      native.runJobs();
    }
  }

  /** @param {(error: Error) => void} reject */
  #throwInto(reject) {
    this.enterCleanUp();
    reject(new Cancelled());
  }

  /** @param {string} wait */
  #logDropped(wait) {
    if (this.isAborting) this.#execution.warn(`has ended, and no longer waits for ${wait}`);
  }
}
