// The run that follows another one with its id, because `cx.start` with `again: true` came just before that one's end.
//
// For example, a customer's queue is sending its last mail when a request starts it again, and signals a task. The old
// run will never read that signal, so a new one follows. Each such start is a row `NEXT_RUN` among the run's messages, so
// starts and signals keep their order. When the run ends, the oldest start that still needs a run gets one, with its own
// arguments and the signals after its row. So a start has at most one run, as if it had come just after the old run's end.

import { NEXT_RUN, RESERVED, peekedForNextRun, releaseReserved, send, store } from "./messages.js";
import { native } from "./native.js";
import { change, select } from "./tables.js";

/**
 * @typedef {object} Start
 * @property {number} number The number of its row.
 * @property {import("./runs.js").NewRun} run
 * @property {boolean} isCertain Whether it needs a run without any signal, as the old run had stopped. At most one does.
 * @property {[name: string, number: number][]} signals The last signal of each name that its call has sent after it.
 * @property {number} [time] Only in a row of release 0.8, which stands for all starts during a run. Such a row stays when
 *   its run begins.
 * @property {number} [inherited] In such a row, `countQueued` when its last run began. If that run takes none of these
 *   signals, no further run follows.
 */

const OLDEST = "order by number";
const NEWEST = "order by number desc";
const CERTAIN = "and value ->> 'isCertain'";

/** The ids for which the call with this number has stored a start, each with whether the old run had stopped. */
let starting = { call: 0, hasStopped: new Map() };

/** Returns the first start that the SQL clause `which` selects. @type {(id: string, which: string) => Start | undefined} */
function read(id, which) {
  /** @type {{number: number, value: string}[]} */
  const [row] = select(`select number, value from rsm_messages where run = ? and name = ? ${which} limit 1`, id, NEXT_RUN);
  return row && { ...JSON.parse(row.value), number: row.number };
}

/** @type {(id: string, start: Start) => void} */
function write(id, { number, ...start }) {
  change("update rsm_messages set value = ? where run = ? and number = ?", JSON.stringify(start), id, number);
}

/** @type {(id: string, start: Start) => void} */
const remove = (id, { number }) => void change("delete from rsm_messages where run = ? and number = ?", id, number);

/** Counts the queued signals up to those of a start. @type {(id: string, start: Pick<Start, "signals">) => number} */
function countQueued(id, { signals }) {
  const queued = "select count(*) count from rsm_messages where run = ? and ltrim(name, ?) = ? and number <= ?";
  return signals.reduce((count, signal) => count + select(queued, id, RESERVED, ...signal)[0].count, 0);
}

/**
 * Deletes starts from one end of the queue, until one is certain or `isKept` by its number of queued signals. Returns that.
 * @type {(id: string, end: string, isKept: (queued: number, start: Start) => boolean) => Start | undefined}
 */
function dropStarts(id, end, isKept) {
  for (let start = read(id, end); start; start = read(id, end)) {
    if (start.isCertain || isKept(countQueued(id, start), start)) return start;
    remove(id, start);
  }
  return undefined;
}

/** @type {(id: string, run: Start["run"], hasStopped: boolean) => void} */
export function askForSuccessor(id, run, hasStopped) {
  // Bounds the rows of a long run, which takes the signals of its starts.
  const [, newest] = [OLDEST, NEWEST].map((end) => dropStarts(id, end, (queued) => queued > 0));
  // Later signals may get the numbers of those that were taken.
  if (newest) write(id, { ...newest, signals: newest.signals.filter((one) => countQueued(id, { signals: [one] }) > 0) });
  const isCertain = hasStopped && !read(id, CERTAIN);
  store(id, NEXT_RUN, JSON.stringify({ run, isCertain, signals: [] }));
  if (starting.call !== native.callNumber()) starting = { call: native.callNumber(), hasStopped: new Map() };
  starting.hasStopped.set(id, hasStopped);
}

/**
 * Sends a signal, and notes whether it comes with a start. Returns false if the run has ended.
 * @type {(id: string, name: string, json: string) => boolean}
 */
export function sendSignal(id, name, json) {
  const isWithStart = starting.call === native.callNumber() && starting.hasStopped.has(id);
  if (!send(id, isWithStart && starting.hasStopped.get(id) ? RESERVED + name : name, json)) return false;
  const start = read(id, NEWEST);
  if (!start) return true;
  /** @type {{number: number}[]} */
  const [{ number }] = select("select max(number) number from rsm_messages where run = ?", id);
  // A message may get the number of one that was read.
  const signals = start.signals.filter((last) => last[0] !== name || (!isWithStart && last[1] < number));
  write(id, { ...start, signals: isWithStart ? [...signals, [name, number]] : signals });
  return true;
}

/**
 * Notes that a successor or a new round begins. It serves the starts without signals, and can take the reserved signals.
 * @param {string} id
 */
export function noteBeginning(id) {
  const certain = read(id, CERTAIN);
  if (certain) write(id, { ...certain, isCertain: false });
  releaseReserved(id);
}

/**
 * Throws if the successor of a run that is ending would inherit a signal that a `cx.peek` has got. Only the author knows
 * whether the run has handled that value: if so, the successor would repeat its effect, and if not, it needs the value.
 * @param {import("./execution.js").Execution} execution
 */
export function checkInheritance(execution) {
  const { id } = execution.run;
  const names = decideSuccessor(id) ? peekedForNextRun(id) : [];
  if (names.length === 0) return;
  throw execution.fail(
    `the run leaves ${names.map((name) => `the signal ${name}`).join(" and ")} queued after a cx.peek, so the run that ` +
      "follows by again: true would get it too. Take such a signal by cx.waitFor with { timeoutMs: 0, always: true }, but " +
      "only if its cx.peek has got a value, and handle that value unless the run has done so. To continue this run, put " +
      "that after its last wait, which may be in a clean-up",
  );
}

/**
 * Returns the start whose run follows a run that is ending, and deletes the earlier starts, which need no run.
 * @type {(id: string) => Start | undefined}
 */
export function decideSuccessor(id) {
  return dropStarts(id, OLDEST, (queued, { inherited }) => queued > 0 && queued !== inherited);
}

/** Removes the start whose run begins. Its signals then belong to that run. @type {(id: string, start: Start) => void} */
export function useStart(id, start) {
  if (start.time === undefined) remove(id, start);
  else write(id, { ...start, inherited: countQueued(id, start) });
  noteBeginning(id);
}
