// The run that follows another one with its id, because `cx.start` with `again: true` came just before that one's end.
//
// For example, a customer's queue is sending its last mail when a request starts it again, and signals a task. The old
// run will never read that signal, so a new one follows. Until then, the row `NEXT_RUN` among the messages describes it.

import { NEXT_RUN, deleteRows, peekedForNextRun, readRows, store } from "./messages.js";
import { change, select } from "./tables.js";

/**
 * @typedef {object} Successor
 * @property {import("./runs.js").NewRun} run
 * @property {number} time When it was last asked for.
 * @property {boolean} isCertain Whether the old run had stopped by then.
 * @property {[name: string, number: number][]} signals The last message of each name that came with a start. If one
 *   stays unread, the run is needed.
 * @property {number} [inherited] How many signals up to those the old run has itself inherited. If it takes none of
 *   them, no further run follows.
 */

/** @type {(id: string) => Successor | undefined} */
const read = (id) => readRows(id, NEXT_RUN).map((json) => JSON.parse(json))[0];

/** @type {(id: string, successor: Successor) => void} */
function write(id, successor) {
  const json = JSON.stringify(successor);
  if (!change("update rsm_messages set value = ? where run = ? and name = ?", json, id, NEXT_RUN))
    store(id, NEXT_RUN, json);
}

/** Counts the signals that need a successor. @type {(id: string, known: Successor) => number} */
function countUnread(id, { signals }) {
  const unread = "select 1 from rsm_messages where run = ? and name = ? and number <= ?";
  return signals.reduce((count, signal) => count + select(unread, id, ...signal).length, 0);
}

/** @type {(id: string, run: Successor["run"], isCertain: boolean) => void} */
export function askForSuccessor(id, run, isCertain) {
  let known = read(id);
  // An earlier start that needs no successor must not make this one inherit the signals between the two. A run that has
  // stopped will take none of the signals that it has inherited.
  const needless = [0, isCertain ? known?.inherited : 0];
  if (known && !known.isCertain && needless.includes(countUnread(id, known))) {
    deleteRows(id, NEXT_RUN);
    known = undefined;
  }
  // As with a run that is under way, a further start doesn't replace a successor that hasn't begun.
  const next = known && known.inherited === undefined ? known.run : run;
  write(id, { run: next, time: Date.now(), isCertain, signals: known?.signals ?? [] });
}

/** Notes whether the signal that was just stored comes with a start. @type {(id: string, name: string) => void} */
export function noteSignal(id, name) {
  const known = read(id);
  if (!known) return;
  /** @type {{number: number}[]} */
  const [{ number }] = select("select max(number) number from rsm_messages where run = ?", id);
  const isWithStart = known.time === Date.now();
  // A message may get the number of one that was read.
  const signals = known.signals.filter((last) => last[0] !== name || (!isWithStart && last[1] < number));
  write(id, { ...known, signals: isWithStart ? [...signals, [name, number]] : signals });
}

/**
 * Notes that a successor or a new round begins, which serves the starts so far.
 * @type {(id: string, what: "successor" | "round") => void}
 */
export function noteBeginning(id, what) {
  const known = read(id);
  if (known)
    write(id, { ...known, isCertain: false, ...(what === "successor" && { inherited: countUnread(id, known) }) });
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
 * Returns the successor of a run that is ending, and drops a needless one.
 * @type {(id: string) => Successor["run"] | undefined}
 */
export function decideSuccessor(id) {
  const known = read(id);
  if (!known || known.isCertain) return known?.run;
  const unread = countUnread(id, known);
  if (unread > 0 && unread !== known.inherited) return known.run;
  deleteRows(id, NEXT_RUN);
  return undefined;
}
