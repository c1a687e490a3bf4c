// How a run stops when it is cancelled, or when its function ends while other branches still wait.
//
// Some waits are *work*: their result must be known before anything is undone. A stopping run lets its work finish.
// Then its sleeps and its waits for signals throw `Cancelled`. The function's end drops all other waits.
//
// A branch *cleans up* from the moment that it gets `Cancelled`, or reads a true `cx.isCancelled`. The engine marks that
// branch, and promises pass the mark on to all code that follows from it (quickjs/marks.patch). The requests, pauses and
// children that a marked branch begins are work, so a refund outlasts the function, and a sibling's pause doesn't.

import { Cancelled } from "../errors.js";
import { native } from "./native.js";

/** @import { Execution } from "./execution.js" */

const INTERRUPTIONS_MAX = 3;
/** From this share of the journal's limits on, a cancellation keeps the rest for the clean-up. */
const URGENT_SHARE = 0.6;
/** The limits that tell pauses from deadlines and from endless loops. */
const [RETRY_PAUSE_MAX_MS, CLEAN_UP_PAUSE_MAX_MS, LATE_PAUSES_MAX] = [60_000, 3_600_000, 20];

export class Stopping {
  /** Whether any branch has begun to clean up. From then on, a further cancellation spares all children. */
  hasCleanUpBegun = false;
  #execution;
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

  get isCancelled() {
    return this.#cancellations > 0;
  }

  /** Whether the run was cancelled, or its function has thrown. */
  get isAborting() {
    const { outcome } = this.#execution;
    return this.isCancelled || (outcome !== undefined && "error" in outcome);
  }

  get isWorking() {
    const { waits } = this.#execution;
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
    this.#cancellations++;
    for (const wait of this.#execution.waits.values()) {
      if (wait.isRequest) wait.isWork = true;
      if (!wait.child || this.hasCleanUpBegun) continue;
      wait.isWork = true;
      if (!this.#stoppedWorkflows.includes(wait.child)) this.#stoppedWorkflows.push(wait.child);
    }
  }

  /** Whether a new GET is work. It may be a part of a refund, but also of an endless poll. */
  get isReadWork() {
    const { outcome, journalShare } = this.#execution;
    if (this.isInCleanUp) return !outcome || journalShare < 1;
    return this.#cancellations === 1 && this.#interruptions === 0 && !outcome && journalShare <= URGENT_SHARE;
  }

  /** Whether a new timeout is work: a pause between a library's attempts, or within a clean-up. @param {number} ms */
  isPauseWork(ms) {
    const isPause = this.isInCleanUp
      ? ms <= CLEAN_UP_PAUSE_MAX_MS
      : ms <= RETRY_PAUSE_MAX_MS && this.#execution.lastWait?.invitesRetry === true;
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
      const { outcome, waits } = execution;
      for (const [id, { label, interrupt, isWork, isKept, isInCleanUp }] of waits) {
        const isDropped = outcome && !isWork && !isKept;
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
