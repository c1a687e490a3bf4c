// Converts the rows `#lent` in the stored runs of release 0.8.
//
// Such a row is a signal that a step has given to a `cx.waitFor` beside other waits, and that has kept its position in
// the queue. The row's value is `{"number": POSITION, "name": SIGNAL, "step": STEP}`, and that step has the signal's
// value. The mode that the wait has now (signals.js) decides what becomes of the signal.

import { forgetRows, hasMessages, notePeek, readRows } from "./messages.js";
import { failNotAlone } from "./signals.js";
import { change } from "./tables.js";

/** @import { Journal } from "./activation.js" */
/** @import { Execution, Wait } from "./execution.js" */
/** @typedef {{number: number, name: string, step: number}} LentSignal */

/** Returns the lent signals of a run, oldest first. @type {(id: string) => LentSignal[]} */
export const readLent = (id) => (hasMessages(id) ? readRows(id, "#lent").map((json) => JSON.parse(json)) : []);

/**
 * After a replay that has filled `execution.signalWaits`, deletes each lent signal of a wait with `always`, and requeues
 * each signal of a `cx.peek`. Throws for a plain `cx.waitFor`, unless the run is cancelled: its signal is then requeued
 * as unread. Changes no row while a version is checked.
 * @type {(execution: Execution, journal: Journal, signals: LentSignal[]) => void}
 */
export function convertLent(execution, journal, signals) {
  const { run, signalWaits, changes } = execution;
  for (const { number, name, step } of signals) {
    const { after, value } = JSON.parse(journal[step - 1].stretch);
    const wait = /** @type {Wait} */ (signalWaits?.get(after));
    if (wait.mode === "alone" && (changes || !run.is_cancelled))
      throw failNotAlone(execution, wait, "it has got its signal beside another wait");
    if (changes) continue;
    if (wait.mode === "always") change("delete from rsm_messages where run = ? and number = ?", run.id, number);
    else change("update rsm_messages set name = ?, value = ? where run = ? and number = ?", name, value, run.id, number);
    if (wait.mode === "peek") notePeek(run.id, { number, name });
  }
  execution.signalWaits = undefined;
  forgetRows();
}
