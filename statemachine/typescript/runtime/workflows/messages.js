// What reaches a run from other calls: signals, the results of children, and cancellations.
//
// Such a *message* waits in a table, and sets a timer that wakes the run. So a run that fails can't undo the sender's
// call. The table also has rows about a run that the run never gets, whose names begin with `#`.

import { wakeCall } from "./execution.js";
import { native } from "./native.js";
import { change, findRun, hasMessage, select } from "./tables.js";

/** @import { Run } from "./tables.js" */

const MESSAGES_MAX = 1_000;
/** The names of messages that aren't signals. The child's id follows `CHILD`. */
export const [CANCEL_MESSAGE, CHILD] = ["$cancel", "$child:"];
/** The name of a row that says what a stopped run has left undone. It stays as long as the run's result. */
export const NOTE = "#note";
/** The name of the row with the run that may get this id next (successors.js), and then the signals after that row. */
export const NEXT_RUN = "#next";
/** The name of the row that says how full a run's journal is, in percent, if that is more than half. */
export const LARGE = "#large";
/** The condition for the rows of the run `?1`, without those for the next run with its id. */
export const OWN_ROWS = `run = ?1
  and number <= coalesce((select number from rsm_messages where run = ?1 and name = '${NEXT_RUN}'), number)`;

/** The id of the current call's run, while that is known to have no rows. Most runs never have one. */
let withoutRows = "";

/** Makes `hasMessages` read the table again. */
export const forgetRows = () => void (withoutRows = "");

/** @type {(id: string) => boolean} */
export function hasMessages(id) {
  if (id !== withoutRows && select("select 1 from rsm_messages where run = ? limit 1", id).length === 0)
    withoutRows = id;
  return id !== withoutRows;
}

/** Adds a row, and wakes nobody. @type {(id: string, name: string, value: string) => void} */
export function store(id, name, value) {
  forgetRows();
  const number = "select coalesce(max(number), 0) + 1 from rsm_messages where run = ?";
  change(`insert into rsm_messages values (?, (${number}), ?, ?)`, id, id, name, value);
}

/** Returns the values of a run's rows with this name, oldest first. @type {(id: string, name: string) => string[]} */
export function readRows(id, name) {
  /** @type {{value: string}[]} */
  const rows = select("select value from rsm_messages where run = ? and name = ? order by number", id, name);
  return rows.map(({ value }) => value);
}

/** @type {(id: string, name: string) => void} */
export const deleteRows = (id, name) => void change("delete from rsm_messages where run = ? and name = ?", id, name);

/** Returns the names of the signals that wait for a run. @type {(id: string) => string[]} */
export function unreadSignals(id) {
  /** @type {{name: string}[]} */
  const rows = select(`select name from rsm_messages where ${OWN_ROWS} and name not glob '[$#]*'`, id);
  return rows.length > 0 ? [...new Set(rows.map(({ name }) => name))] : [];
}

/**
 * Stores a message for a run. Returns false if the run has ended.
 * @type {(id: string, name: string, json: string) => boolean}
 */
export function send(id, name, json) {
  if (typeof id !== "string") throw new TypeError("the id of a run must be a string");
  /** @type {{id: string, workflow: string, started_ms: number}[]} */
  const [run] = select("select id, workflow, started_ms from rsm_runs where id = ? and status = 'waiting'", id);
  if (!run) return false;
  const isSignal = !name.startsWith("$");
  const has = (/** @type {string} */ condition, /** @type {unknown} */ value) =>
    select(`select 1 from rsm_messages where run = ? ${condition}`, id, value).length > 0;
  if (isSignal && has("limit 1 offset ?", MESSAGES_MAX - 1)) {
    throw new RangeError(`${MESSAGES_MAX} signals wait for this run already`);
  }
  // If a message of the same kind is pending, its timer serves this one too.
  const isFirst = name.startsWith(CHILD) ? !has("and name glob ? limit 1", `${CHILD}*`) : !hasMessage(id, name);
  if (name === CANCEL_MESSAGE) {
    deleteRows(id, NEXT_RUN);
    native.retryFailed(wakeCall(run).slice(0, -"}}".length));
    if (!isFirst) return true;
    change("update rsm_runs set is_cancelled = 1 where id = ?", id);
  }
  store(id, name, json);
  const isAwaited = () => Object.values(findRun(id)?.waits ?? {}).some((wait) => wait.message === name);
  if (isFirst && (!isSignal || isAwaited())) native.after(0, wakeCall(run));
  return true;
}

/** Cancels the children that a run awaits, except for those of its clean-ups. @type {(run: Run) => void} */
export function cancelChildren(run) {
  for (const { message, phase } of Object.values(run.waits)) {
    if (!message?.startsWith(CHILD) || phase === "cleaning up") continue;
    const child = message.slice(CHILD.length);
    // The child may just have ended, and another run may have its id.
    if (select("select 1 from rsm_runs where id = ? and parent = ?", child, run.id).length > 0)
      send(child, CANCEL_MESSAGE, "");
  }
}
