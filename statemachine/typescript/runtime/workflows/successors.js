// The run that follows another one with its id, because `cx.start` with `again: true` came just before that one's end.
//
// For example, a customer's queue is sending its last mail when a request starts it again, and signals a task. The old
// run will never read that signal, so a new one follows. Until then, the row `NEXT_RUN` among the messages describes it.

import { NEXT_RUN, deleteRows, readRows, store } from "./messages.js";
import { change, select } from "./tables.js";

/**
 * @typedef {object} Successor
 * @property {import("./form.js").NewRun} run
 * @property {number} time When it was last asked for.
 * @property {boolean} isCertain Whether the old run had stopped by then.
 * @property {string[]} signals The names of the signals that came with a start. If one stays unread, the run is needed.
 * @property {number | null} [inherited] The number of the first such signal that the old run has itself inherited. If
 *   the run hasn't even taken that one, no further run follows.
 */

/** @type {(id: string) => Successor | undefined} */
const read = (id) => readRows(id, NEXT_RUN).map((json) => JSON.parse(json))[0];

/** @type {(id: string, successor: Successor) => void} */
function write(id, successor) {
  const json = JSON.stringify(successor);
  if (!change("update rsm_messages set value = ? where run = ? and name = ?", json, id, NEXT_RUN))
    store(id, NEXT_RUN, json);
}

/** Returns the number of the oldest signal that needs a successor. @type {(id: string, known: Successor) => number | null} */
function firstUnread(id, { signals }) {
  const first = "select min(number) first from rsm_messages where run = ? and name in (select value from json_each(?))";
  return Object(select(first, id, JSON.stringify(signals))[0]).first;
}

/** @type {(id: string, run: Successor["run"], isCertain: boolean) => void} */
export function askForSuccessor(id, run, isCertain) {
  const known = read(id);
  write(id, { run: known?.isCertain ? known.run : run, time: Date.now(), isCertain, signals: known?.signals ?? [] });
}

/** Notes a signal if it comes with a start. @type {(id: string, name: string) => void} */
export function noteSignal(id, name) {
  const known = read(id);
  if (known?.time === Date.now() && !known.signals.includes(name))
    write(id, { ...known, signals: [...known.signals, name] });
}

/** Notes that a new round or a successor begins, which serves the starts so far. @type {(id: string) => void} */
export function noteBeginning(id) {
  const known = read(id);
  if (known) write(id, { ...known, isCertain: false, inherited: firstUnread(id, known) });
}

/** Returns the successor of a run that is ending, and drops a needless one. @type {(id: string) => Successor["run"] | undefined} */
export function decideSuccessor(id) {
  const known = read(id);
  if (!known || known.isCertain) return known?.run;
  const first = firstUnread(id, known);
  if (first !== null && first !== known.inherited) return known.run;
  deleteRows(id, NEXT_RUN);
  return undefined;
}
