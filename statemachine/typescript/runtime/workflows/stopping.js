// How a run stops: when it is cancelled, or when its function has ended.
//
// Vendors' libraries would take any exception for a failure, and try again. So a stopped run gets none: its new waits
// just never end. For example, a checkout is cancelled during its payment:
//
// 1. It is *stopping*. The payment has left, so its answer comes back, and the next line calls `cx.undo(refund)`. A
//    request that was still queued would be withdrawn instead.
// 2. The code goes on to `await ship()`, and stays there. That request isn't sent.
// 3. Now nothing is under way, so the run is *cleaning up*: `refund` runs, and may wait like any other code.

import { Cancelled, Refusal } from "../errors.js";
import { t } from "../types.js";
import { isEnding } from "./execution.js";
import { NOTE, cancelChildren, hasMessages, store, unreadSignals } from "./messages.js";
import { native } from "./native.js";
import { checkInheritance } from "./successors.js";

/** @import { Execution, Wait } from "./execution.js" */

const [NOTES_MAX, NOTE_LENGTH_MAX, PLACES_MAX] = [20, 300, 1_000];

/** The places in the code for which the log has named a missing `cx.undo` since the last swap. @type {Set<string>} */
const placesWithoutUndo = new Set();

/** Whether a stopping run awaits this, as it may change something. @type {(wait: Wait) => boolean} */
const isWork = ({ kind }) => kind === "write" || kind === "child";

export class Stopping {
  /** After its clean-ups, a run is stopping again. @type {"running" | import("./tables.js").Phase} */
  phase = "running";
  #execution;
  #isCancelled = false;
  #hasCleanUpBegun = false;
  #hasCleanUpEnded = false;
  #hasWithdrawn = false;
  /** Whether only work is left among the waits. A stopping run begins no new ones. */
  #hasOnlyWork = false;
  /** The step in which the wait began that has ended last. */
  #awaitedSince = 0;
  /** The oldest first. @type {{isUndo: boolean, action: () => unknown}[]} */
  #cleanUps = [];
  /**
   * The work that may have had an effect, by the step of its result, unless a clean-up has followed.
   * @type {Wait[]}
   */
  #withoutUndo = [];
  /** @type {string[]} */
  #notes = [];

  /** @param {Execution} execution */
  constructor(execution) {
    this.#execution = execution;
  }

  /** Whether the run has nothing left to do. */
  get isOver() {
    return this.#hasCleanUpBegun && this.phase === "stopping" && this.#execution.waits.size === 0;
  }

  /** Whether a cancellation would change anything. */
  get takesCancellation() {
    return !this.#isCancelled && !this.#hasCleanUpBegun;
  }

  /**
   * Whether a rejected request is sent again if its step keeps failing. A cancellation turns the errors of the function
   * into notes, so only a clean-up can keep failing then.
   */
  get resendsRequests() {
    return !this.#isCancelled || this.#hasCleanUpBegun;
  }

  /** The phase that other calls see. Undefined until the run stops. */
  get storedPhase() {
    return this.#hasCleanUpBegun ? "cleaning up" : this.phase === "running" ? undefined : this.phase;
  }

  get #hasReturned() {
    return "value" in Object(this.#execution.outcome);
  }

  /**
   * Calls the workflow's function, and sets the execution's outcome at its end.
   * @type {(call: () => Promise<unknown>, isCancelled: boolean) => void}
   */
  begin(call, isCancelled) {
    const execution = this.#execution;
    const { returns } = execution.workflow;
    if (isCancelled) this.cancel();
    call().then(
      (value) => {
        // A result of the wrong type is an error like any other, so the run can still be cancelled.
        if (returns !== t.void && !execution.nextRound) returns.stringify(value);
        execution.outcome = { value };
      },
      (error) => (isEnding(error) ? (execution.outcome = { error }) : this.onError(error)),
    );
  }

  cancel() {
    this.#isCancelled = true;
    this.#stop();
    const { run, waits, replaying } = this.#execution;
    if (replaying || this.#hasReturned) return;
    const requests = [...waits].filter(([, { kind }]) => kind === "read" || kind === "write");
    const timers = requests.flatMap(([id]) => run.waits[id].timer?.split("@", 1) ?? []);
    if (timers.length > 0) native.withdraw(timers.join(" "));
  }

  /** @type {(call: "cx.undo()" | "cx.atEnd()", action: unknown) => void} */
  addCleanUp(call, action) {
    this.#execution.checkCurrent();
    if (typeof action !== "function") throw new TypeError(`${call} takes a function, such as () => refund(payment)`);
    this.#cleanUps.push({ isUndo: call === "cx.undo()", action: () => action() });
    // After a `Promise.all` that has left no work open, an undo also follows the work that has ended meanwhile.
    const { waits, step } = this.#execution;
    const isAfterAll = call === "cx.undo()" && this.#withoutUndo.length > 0 && !waits.values().some(isWork);
    this.#withoutUndo.splice(isAfterAll ? this.#awaitedSince + 1 : step);
  }

  /** Whether a wait may begin. Otherwise it never ends. @type {(kind: Wait["kind"], label: string) => boolean} */
  admits(kind, label) {
    if (this.phase !== "stopping") return true;
    // Libraries set a timeout beside each request.
    if (kind !== "deadline" && (kind !== "timeout" || this.#hasCleanUpBegun)) this.#note(`has stopped before ${label}`);
    return false;
  }

  /** @type {(wait: Wait, value: unknown) => void} */
  onWaitEnded(wait, value) {
    this.#awaitedSince = wait.step ?? 0;
    if (this.#hasCleanUpBegun) native.enterCleanUp();
    else if (wait.hadEffect?.(/** @type {never} */ (value))) this.#withoutUndo[this.#execution.step] = wait;
  }

  onWithdrawn() {
    this.#hasWithdrawn = true;
    this.#note("has withdrawn requests that hadn't left yet", false);
  }

  /** An error is a fault, but it can't keep a cancelled run from its clean-ups. @param {unknown} error */
  onError(error) {
    const description = native.describeError(error);
    if (this.#hasCleanUpBegun) this.#execution.fail(description.replace(/^(\S+:\d+: )?/, "$1a clean-up has failed: "));
    else if (this.#isCancelled) this.#note(`has thrown after its cancellation: ${description.split("\n", 1)[0]}`);
    else this.#execution.fail(description);
  }

  /** A refusal that nobody awaits may be meant to end the run, or to be caught later. @param {unknown} ending */
  onStrayEnding(ending) {
    // A stored journal may have such a refusal, as an earlier module may have ignored it.
    if (!(ending instanceof Refusal) || this.#execution.replaying) return;
    const [description] = native.describeError(ending).split("\n");
    if (this.storedPhase === "stopping") this.#note(`has ignored a refusal after it had stopped: ${description}`);
    else
      this.#execution.fail(
        `${description}. Nothing awaits this branch: await it, as in Promise.all, or catch the refusal`,
      );
  }

  endStretch() {
    const execution = this.#execution;
    if (execution.outcome) this.#stop();
    while (this.phase === "stopping" || this.#hasCleanUpEnded) {
      this.phase = "stopping";
      this.#hasCleanUpEnded = false;
      this.#dropIdleWaits();
      if (execution.waits.size > 0) return;
      if (!this.#hasCleanUpBegun) this.#conclude();
      if (this.#cleanUps.length === 0) return;
      this.#beginCleanUps();
    }
    if (this.phase !== "cleaning up" || execution.waits.size > 0) return;
    const cause = this.#hasWithdrawn ? ". A withdrawn request never settles" : "";
    execution.fail(
      `a clean-up waits for the stopped code, as for its promise, lock or limiter: give it its own${cause}`,
    );
  }

  #stop() {
    if (this.phase !== "running") return;
    this.phase = "stopping";
    const { run, waits, replaying } = this.#execution;
    if (waits.size === 0) return;
    if (!replaying) cancelChildren(run);
    for (const { child } of waits.values()) if (child) this.#note(`has cancelled a child of the workflow ${child}`);
  }

  /** Drops all waits but those for work. */
  #dropIdleWaits() {
    const { waits } = this.#execution;
    if (waits.size === 0 || this.#hasOnlyWork) return;
    this.#hasOnlyWork = true;
    const isWorking = waits.values().some(isWork);
    waits.forEach((wait, id) => {
      if (isWork(wait)) return;
      waits.delete(id);
      const isDeadline = wait.kind === "deadline" || (wait.kind === "timeout" && isWorking);
      if (!isDeadline) this.#note(`has stopped during ${wait.label}`, false);
    });
  }

  /** Fixes the outcome, once the function can get no further. */
  #conclude() {
    const execution = this.#execution;
    execution.reportUnhandled();
    if (this.#isCancelled && execution.outcome)
      this.#note(`has ended ${execution.nextRound ? "a round " : ""}before its cancellation could stop it`);
    execution.outcome ??= { error: new Cancelled() };
    if (!this.#hasReturned) this.#noteMissingUndos();
    this.#hasCleanUpBegun = true;
  }

  /** Notes each place in the code once for this run, and logs it once for all runs. */
  #noteMissingUndos() {
    const { run, replaying } = this.#execution;
    const noted = new Set();
    this.#withoutUndo.forEach(({ label, site, child }) => {
      // A library may call `fetch` while no function of the author is running. Its server then tells the places apart.
      const place = `${run.workflow} ${site} ${child ?? label.split("/", 3).join("/")}`;
      if (noted.has(place)) return;
      noted.add(place);
      const text = `has no cx.undo() right after ${label}`;
      this.#note(text, false);
      if (replaying || placesWithoutUndo.has(place)) return;
      this.#execution.warn(text.slice(0, NOTE_LENGTH_MAX).toWellFormed());
      if (placesWithoutUndo.size < PLACES_MAX) placesWithoutUndo.add(place);
    });
  }

  #beginCleanUps() {
    this.phase = "cleaning up";
    this.#hasOnlyWork = false;
    // A clean-up may free a lock or abort a signal, which must not wake the stopped code.
    native.enterCleanUp();
    this.#runCleanUps().then(
      () => (this.#hasCleanUpEnded = true),
      (error) => this.onError(error),
    );
    native.runJobs();
  }

  async #runCleanUps() {
    for (let next = this.#cleanUps.pop(); next; next = this.#cleanUps.pop())
      if (!next.isUndo || !this.#hasReturned) await next.action();
  }

  /** Notes the signals that the run leaves unread. Throws if the next run with its id would get a signal twice. */
  onEnded() {
    const { run, nextRound } = this.#execution;
    if ((nextRound && this.#hasReturned) || !hasMessages(run.id)) return;
    checkInheritance(this.#execution);
    // The end of a run that is done logs this anyway.
    for (const name of unreadSignals(run.id))
      this.#note(`has ended without taking the signal ${name}`, !this.#hasReturned);
  }

  /** Keeps a fact for `workflows --show`. @type {(text: string, isLogged?: boolean) => void} */
  #note(text, isLogged = true) {
    const line =
      this.#notes.length < NOTES_MAX ? text.slice(0, NOTE_LENGTH_MAX).toWellFormed() : "has left more undone";
    if (this.#notes.includes(text) || this.#notes.includes(line)) return;
    this.#notes.push(line);
    if (this.#execution.replaying) return;
    store(this.#execution.run.id, NOTE, line);
    if (isLogged) this.#execution.warn(line);
  }
}
