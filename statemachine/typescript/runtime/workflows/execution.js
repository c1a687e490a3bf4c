// One execution of a workflow's function: it replays the stretches of a journal, and then records new ones.
//
// A stretch begins with one event, such as an answer, and runs all jobs. So the order of events decides `Promise.race`.
// Within a stretch, calls are matched by their labels, so a new version may reorder them. Any other difference is a
// fault. The function can't catch it, because libraries would take it for an error of the network.
//
// Iterators are slow in QuickJS, so the code for each call avoids `for … of` and the destructuring of arrays.

import { Cancelled, Refusal } from "../errors.js";
import { ANSWER } from "./batches.js";
import { textOf } from "./migrated.js";
import { native } from "./native.js";
import { Replay } from "./replay.js";
import { Stopping } from "./stopping.js";
import { pack, packError, unpack, unpackError } from "./values.js";

/**
 * `hash` tells calls with equal labels apart.
 * @typedef {[label: string, hash: number, result: unknown, error?: import("./values.js").PackedError]} Call
 */

/**
 * @typedef {object} Stretch
 * @property {number} time In milliseconds since 1970.
 * @property {string} after `START`, `CANCEL`, `NOTHING`, or the id of the wait that has ended: `STEP.CALL`, both
 *   counted from 1.
 * @property {unknown} [value] The arguments, or what the wait has got.
 * @property {string[]} [peeks] If `after` is a `cx.peek` that has got a signal: the ids of all that have got it.
 * @property {Call[]} calls
 * @property {true} [isCancelled] Only in a first stretch that a cancellation has preceded.
 * @property {string} [seed] Only if the stretch has drawn random bytes, like the next.
 * @property {number} [drawn]
 */

/**
 * @typedef {object} Wait
 * @property {"read" | "write" | "child" | "sleep" | "signal" | "timeout" | "deadline"} kind A request reads if it is a
 *   GET or a HEAD. A deadline is the timer of `AbortSignal.timeout`.
 * @property {string} label
 * @property {string} [formerLabel] Another label that the wait may have in the journal.
 * @property {(value: never) => void} end Gets the event's value.
 * @property {(value: never) => boolean} [hadEffect] Whether the event's value shows that something may have changed.
 * @property {string} [message] The name of the message that ends the wait.
 * @property {"alone" | "peek" | "always"} [mode] Only for waits for a signal (signals.js).
 * @property {string | null} [place] The file and line of a wait in the mode "alone".
 * @property {string} [child] The workflow of the child that is awaited.
 * @property {(trigger: Trigger) => {value: unknown} | undefined} [take] Reads the event, or sets another timer.
 * @property {number} [deadline] When a sleep or a wait for a signal times out, in milliseconds since 1970.
 * @property {number} [step] The step that has begun the wait.
 * @property {string | null} [site] A hash of where the author's code has begun a write or a child.
 */

/**
 * A timer or a message that may end a wait.
 * @typedef {object} Trigger
 * @property {number} failures How often it has made its call fail.
 * @property {boolean} [isRepeated] Whether the wait's request has had an unknown result before.
 * @property {import("./answers.js").Received} [answer] The answer of the timer.
 * @property {string} [result] The value of a message with a result.
 */

/** `NOTHING` begins an empty stretch. Only stored journals of release 0.8 have those. */
export const [START, CANCEL, NOTHING] = ["start", "cancel", "nothing"];

export const TOP_LEVEL_ADVICE =
  "A run must not depend on a top-level variable that changes, such as a cache, a limiter or the counter of a package";

/** Reading a call site costs much fuel. After this many reads in one call, the code is in a loop. */
const SITES_MAX = 40;
const [ROWS_MAX, JOURNAL_BYTES_MAX] = [10_000, 4 << 20];

/** Matches the labels of calls that do no harm if they are made twice. */
const HARMLESS = /^(cx\.(sleep|waitFor|peek|findRun)|setTimeout|GET|HEAD|select|idempotency-key)\b/;

/** Whether an error is a regular end of a run, and no fault. @type {(error: unknown) => boolean} */
export const isEnding = (error) =>
  error instanceof Cancelled ||
  error instanceof Refusal ||
  (error instanceof AggregateError && error.errors.some((one) => one instanceof Cancelled));

/**
 * The time of the first stretch since the last swap, with the runs and steps that were recorded at that time. These and
 * all later ones come from the present code. Journals don't say that, so that they are equal with and without a swap.
 * @type {{time: number, steps: Set<string>} | undefined}
 */
let firstRecords;

/** The execution whose function is running. Null while one of its calls takes effect. @type {Execution | null} */
export let current = null;

/** @type {(execution: Execution | null) => void} */
const setCurrent = (execution) => void (current = execution);

/**
 * Returns the call of the timer that wakes a run. `since` tells the run from a later one with its id, because a deleted
 * row leaves its timers.
 * @type {(run: {id: string, workflow: string, started_ms: number}, wait?: string, isRepeated?: true) => string}
 */
export const wakeCall = (run, wait, isRepeated) =>
  JSON.stringify({ [`$run:${run.workflow}`]: { run: run.id, since: run.started_ms, wait, isRepeated } });

export class Execution {
  /** The waits that haven't ended, by their ids, oldest first. @type {Map<string, Wait>} */
  waits = new Map();
  /** How the function has ended. @type {{value: unknown} | {error: unknown} | undefined} */
  outcome;
  /** The number of the current stretch, from 1. */
  step = 0;
  /** How many rows the function has read. Each statement counts as at least one. */
  rows = 0;
  /** When the idempotency keys of requests with unknown results were first sent. @type {Map<string, number>} */
  doubts = new Map();
  /** The ids of the waits of `setTimeout`. @type {string[]} */
  timeouts = [];
  /** Null while the current stretch is a new one. @type {Replay | null} */
  replaying = null;
  /** How the run begins anew when the function has returned. @type {{workflow: string, args: string} | undefined} */
  nextRound;
  /** The share of its limits that the journal takes. */
  journalShare = 0;
  /** Whether the last call had other arguments when it was recorded. */
  hasChanged = false;
  /**
   * While a version is checked: the past requests and writes, and the open waits, that have other values, each with
   * the hash of its new values.
   * @type {[call: string, hash: number][] | undefined}
   */
  changes;
  /**
   * While a version is checked: the values in the journal that its types drop.
   * @type {import("./dropped.js").DroppedValues | undefined}
   */
  dropped;
  /** The ids of the waits in the mode "alone" (signals.js). Some may have ended. @type {string[]} */
  aloneIds = [];
  /** If set, this gets all waits for signals by their ids, with their places. @type {Map<string, Wait> | undefined} */
  signalWaits;
  #journalBytes = 0;
  /** The ids of the waits for each message, oldest first. Some may have ended. @type {Map<string, string[]>} */
  #receivers = new Map();
  /** Hashes and labels of the recorded effects that the code now makes with other arguments. @type {Set<string>} */
  #replaced = new Set();

  /** What the log says about this run already. @type {Set<string> | undefined} */
  #warnings;
  /** The first difference from the journal. @type {string | undefined} */
  #fault;
  /** The calls of the current stretch. @type {Call[]} */
  #calls = [];
  /** The position of the last call in its stretch. */
  #position = 0;
  /** The last call site that was read, which serves again after `SITES_MAX` reads. */
  #site = "";
  #sitesRead = 0;

  /**
   * @param {import("./tables.js").Run} run
   * @param {import("../functions.js").Declaration} workflow
   * @param {(execution: Execution) => object} createContext
   */
  constructor(run, workflow, createContext) {
    this.run = run;
    this.workflow = workflow;
    this.stopping = new Stopping(this);
    this.cx = createContext(this);
  }

  /** Returns the error that undoes the call and leaves the run as it was. @param {string} why */
  fail(why) {
    const place = /^\S+:\d+: /.test(why) ? "" : `${native.location() ?? this.workflow.place}: `;
    this.#fault ??= `run ${JSON.stringify(this.run.id)} of ${this.run.workflow}, step ${this.step}: ${place}${why}`;
    return Object.assign(new Error(this.#fault), { $hasPlace: true });
  }

  /** Writes a line about the run to the node's log, once. @param {string} text */
  warn(text) {
    this.#warnings ??= new Set();
    if (!this.#warnings.has(text)) native.log(`run ${JSON.stringify(this.run.id)} ${text}`);
    this.#warnings.add(text);
  }

  get isOver() {
    return this.stopping.isOver;
  }

  /** Counts a further stretch towards the journal's limits. @param {number} bytes */
  countStretch(bytes) {
    this.#journalBytes += bytes;
    this.journalShare = Math.max(this.rows / ROWS_MAX, this.#journalBytes / JOURNAL_BYTES_MAX);
  }

  /** Returns the ids of the waits for a message, oldest first. @param {string} name */
  waitsFor(name) {
    const ids = (this.#receivers.get(name) ?? []).filter((id) => this.waits.has(id));
    this.#receivers.set(name, ids);
    return ids;
  }

  /** Returns the wait that gets a message. Of several, that is the first of the newest step. @param {string} name */
  findReceiver(name) {
    const ids = name.startsWith(ANSWER) ? [name.slice(ANSWER.length)] : this.waitsFor(name);
    const newest = parseInt(ids.at(-1) ?? "");
    return ids.find((id) => parseInt(id) === newest && this.waits.has(id));
  }

  /** @param {Stretch} stretch */
  replay(stretch) {
    this.replaying = new Replay(stretch.calls);
    const drawn = this.#execute(stretch, stretch.seed ?? "");
    const omitted = this.replaying.next;
    if (omitted) throw this.fail(`the code no longer does "${omitted[0]}". ${TOP_LEVEL_ADVICE}`);
    if (this.isOver) throw this.fail("the code ends where the run has waited");
    if (drawn !== (stretch.drawn ?? 0)) throw this.fail("the code draws other random numbers than the run did");
  }

  /** Executes a new stretch, and returns its record. @type {(after: string, value: unknown, peeks?: string[]) => Stretch} */
  advance(after, value, peeks) {
    this.replaying = null;
    const seed = native.id();
    /** @type {Stretch} */
    const stretch = { time: Date.now(), after, value, peeks, calls: [] };
    if (after === START && this.run.is_cancelled) stretch.isCancelled = true;
    firstRecords ??= { time: stretch.time, steps: new Set() };
    if (stretch.time === firstRecords.time) firstRecords.steps.add(`${this.step + 1} ${this.run.id}`);
    const drawn = this.#execute(stretch, seed);
    return drawn ? { ...stretch, seed, drawn } : stretch;
  }

  /** Returns how many random bytes the stretch has drawn. @type {(stretch: Stretch, seed: string) => number} */
  #execute(stretch, seed) {
    this.step++;
    if (this.dropped) this.dropped.place = `${this.step}`;
    this.#calls = stretch.calls;
    native.enterStretch(stretch.time, seed, this.replaying !== null);
    setCurrent(this);
    this.#attempt(() => this.#deliver(stretch));
    this.#attempt(() => native.runJobs());
    this.#attempt(() => this.stopping.endStretch());
    setCurrent(null);
    this.reportUnhandled();
    const drawn = native.leaveStretch();
    if (this.#fault) throw this.fail("");
    return drawn;
  }

  /** As in Node.js, an error must have its handler when the jobs end. Otherwise half of a branch would take effect. */
  reportUnhandled() {
    const errors = native.takeUnhandled();
    if (errors.length === 0) return;
    if (!errors.every(isEnding)) this.stopping.onError(errors.find((error) => !isEnding(error)));
    else errors.forEach((ending) => this.stopping.onStrayEnding(ending));
  }

  /** Throws unless this execution's code is running. */
  checkCurrent() {
    if (current !== this)
      throw (current ?? this).fail("a variable has passed `cx` or a promise from one run to another call");
  }

  /** @param {() => void} part */
  #attempt(part) {
    try {
      // The function may store the stack of an error, so a replay must give the same one.
      native.callAlone(part);
    } catch (error) {
      this.stopping.onError(error);
    }
  }

  /** Gives the code the event that begins a stretch. @param {Stretch} stretch */
  #deliver({ after, value, peeks, isCancelled }) {
    if (after === START) {
      const { run, args } = this.workflow;
      this.dropped?.checkJson("the arguments", args, String(value));
      const call = async () => Reflect.apply(run, undefined, [this.cx, args.parse(String(value), "arguments")]);
      this.stopping.begin(call, isCancelled === true);
    } else if (after === CANCEL) {
      this.stopping.cancel();
    } else if (peeks) {
      peeks.forEach((id) => this.#endWait(id, value, true));
    } else if (after !== NOTHING) {
      this.#endWait(after, value, false);
    }
  }

  /** @type {(id: string, value: unknown, isPeek: boolean) => void} */
  #endWait(id, value, isPeek) {
    const wait = this.waits.get(id);
    if (!wait) throw this.fail("the code no longer waits for what has woken the run");
    // The signal has stayed queued, so the run would take it twice.
    if (isPeek && wait.mode !== "peek") throw this.fail(`the code does "${wait.label}", where the run has only peeked`);
    // The recorded timeout is from a version in which the wait had one.
    if (wait.deadline === Infinity && value === undefined)
      this.changes?.push([`${this.workflow.place}: the past timeout of ${wait.label}`, 0]);
    this.waits.delete(id);
    this.stopping.onWaitEnded(wait, value);
    wait.end(/** @type {never} */ (value));
  }

  /**
   * Performs a call and records its result, or returns the recorded result.
   * @template T
   * @param {string} label
   * @param {number} hash
   * @param {() => T} perform
   * @param {string} formerLabel The label to look for in the journal, if a new version has changed the label.
   * @param {number} formerHash
   * @returns {T}
   */
  call(label, hash, perform, formerLabel = label, formerHash = hash) {
    this.checkCurrent();
    const position = this.replaying ? this.replaying.match(formerLabel, formerHash) : this.#calls.length;
    if (typeof position === "string") throw this.fail(position);
    this.#position = position;
    if (this.dropped) this.dropped.place = this.#lastId;
    const recorded = this.replaying && this.#calls[position];
    this.hasChanged = recorded !== null && recorded[1] !== hash;
    if (recorded) {
      const { 1: oldHash, 2: result, 3: error } = recorded;
      if (this.hasChanged && this.changes && (!HARMLESS.test(label) || /^(GET|HEAD) /.test(label)))
        this.changes.push([`${native.location() ?? this.workflow.place}: ${label}`, hash]);
      if (this.hasChanged && !HARMLESS.test(label)) {
        if (this.#isSameCode) throw this.fail(`"${label}" gets other values than before. ${TOP_LEVEL_ADVICE}`);
        // A repetition may have the old text of a statement, or the new text with the old parameters.
        for (const old of [oldHash, textOf(hash) + (oldHash >>> 0)])
          if (old !== hash) this.#replaced.add(`${old} ${label}`);
      }
      if (error) throw unpackError(error);
      return /** @type {T} */ (unpack(result));
    }
    if (this.#replaced.size > 0 && this.#replaced.has(`${hash} ${label}`)) {
      throw this.fail(`the code would repeat "${label}", which the run did in an earlier step of another version`);
    }
    setCurrent(null);
    try {
      const result = perform();
      this.#calls.push([label, hash, pack(result)]);
      return result;
    } catch (error) {
      const packed = packError(error);
      this.#calls.push([label, hash, null, packed]);
      // The function gets the error that each replay will give it.
      throw unpackError(packed);
    } finally {
      setCurrent(this);
    }
  }

  /**
   * Begins a wait, and returns its id. That is empty if the run has stopped.
   * @param {Wait} wait
   * @param {number} hash
   * @param {(call: string) => string | null} setTimer Sets the timer that ends the wait, and returns the timer's id.
   */
  wait(wait, hash, setTimer) {
    if (!this.stopping.admits(wait.kind, wait.label)) return "";
    const begin = () => {
      const id = this.#lastId;
      this.run.waits[id] = { label: wait.label, message: wait.message, timer: setTimer(wakeCall(this.run, id)) };
      if (!wait.hadEffect) return null;
      if (this.#sitesRead++ < SITES_MAX) this.#site = native.hash(0, native.callSite() ?? "").toString(36);
      return this.#site;
    };
    const recordedLabel = wait.formerLabel && this.replaying?.findLabel(wait.label, wait.formerLabel);
    // The journal keeps the call site, as reading it in each replay would be costly.
    wait.site = this.call(wait.label, hash, begin, recordedLabel);
    const id = this.#lastId;
    if (this.hasChanged && this.changes && id in this.run.waits)
      this.changes.push([`${native.location() ?? this.workflow.place}: ${wait.label}`, hash]);
    wait.step = this.step;
    if (wait.message && !this.#receivers.get(wait.message)?.push(id)) this.#receivers.set(wait.message, [id]);
    this.waits.set(id, wait);
    return id;
  }

  /** Whether the replayed stretch is known to come from this version of the code. */
  get #isSameCode() {
    if (!firstRecords) return false;
    return Date.now() > firstRecords.time || firstRecords.steps.has(`${this.step} ${this.run.id}`);
  }

  get #lastId() {
    return `${this.step}.${this.#position + 1}`;
  }

  /** Gives up a wait. Returns false if it has ended. @type {(id: string, label: string) => boolean} */
  abandon(id, label) {
    return this.waits.has(id) && this.call(label, 0, () => true) && this.waits.delete(id);
  }
}
