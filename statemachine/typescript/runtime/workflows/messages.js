// What reaches a run from other calls: signals, results (batches.js), and cancellations.
//
// Such a *message* waits in a table, and sets a timer that wakes the run. So a run that fails can't undo the sender's
// call. The table also has rows about a run that the run never gets, whose names begin with `#`.

import { CHILD, registerResult } from "./batches.js";
import { wakeCall } from "./execution.js";
import { native } from "./native.js";
import { change, findRun, hasMessage, hasStopped, select } from "./tables.js";

/** @import { Run } from "./tables.js" */
/** @typedef {{number: number, name: string}} Message */
/** @typedef {Pick<Run, "id" | "workflow" | "started_ms">} Recipient */

const SIGNALS_MAX = 1_000;
/** The name of a cancellation. The names of all messages but signals begin with `$`. */
export const CANCEL_MESSAGE = "$cancel";
/**
 * The name of a row with the number of the last signal that a `cx.peek` has got. The signal's name follows. The row
 * comes after that signal, so all later signals get higher numbers.
 */
const PEEKED = "#peeked:";
/** The name of a row that says what a stopped run has left undone. It stays as long as the run's result. */
export const NOTE = "#note";
/** The name of a row with a `cx.start` that came while the run was under way, and may need a further run (successors.js). */
export const NEXT_RUN = "#next";
/**
 * The prefix of a signal that is meant for the next run, as its call has started that run after this run had stopped. No
 * wait has such a name, so a clean-up can't take the signal.
 */
export const RESERVED = "~";
/** The name of the row that says how full a run's journal is, in percent, if that is more than half. */
export const LARGE = "#large";
/** The condition for the rows of the run `?1`, without those for the next run with its id. */
export const OWN_ROWS = `run = ?1
  and number <= coalesce((select min(number) from rsm_messages where run = ?1 and name = '${NEXT_RUN}'), number)`;

/** The id of the current call's run, while that is known to have no rows. Most runs never have one. */
let withoutRows = "";

/** Caches `inboxOf`. @type {{id: string, messages: Message[]} | undefined} */
let inbox;

/** Makes `hasMessages` and `inboxOf` read the table again. */
export function forgetRows() {
  withoutRows = "";
  inbox = undefined;
}

/** @type {(id: string) => boolean} */
export function hasMessages(id) {
  if (id !== withoutRows && select("select 1 from rsm_messages where run = ? limit 1", id).length === 0)
    withoutRows = id;
  return id !== withoutRows;
}

/** Returns a run's oldest message of each name: a cancellation, and then the oldest first. @param {string} id */
export function inboxOf(id) {
  const oldest = `select min(number) number, name from rsm_messages where run = ? and name not glob '#*'
    group by name order by name != '${CANCEL_MESSAGE}', 1`;
  if (inbox?.id !== id) inbox = { id, messages: select(oldest, id) };
  return inbox.messages;
}

/** @type {(id: string, message: Message) => string} */
export function readMessage(id, { number }) {
  /** @type {{value: string}[]} */
  const [{ value }] = select("select value from rsm_messages where run = ? and number = ?", id, number);
  return value;
}

/** Deletes a message of `inboxOf`. @type {(id: string, message: Message) => void} */
export function deleteMessage(id, message) {
  change("delete from rsm_messages where run = ? and number = ?", id, message.number);
  // Only a signal can have a successor with its name.
  if (message.name[0] === "$") inbox?.messages.splice(inbox.messages.indexOf(message), 1);
  else inbox = undefined;
}

/** Adds a row, and wakes nobody. @type {(id: string, name: string, value: string) => void} */
export function store(id, name, value) {
  withoutRows = "";
  if (inbox?.id === id && name[0] !== "#") inbox = undefined;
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

/** Notes that a `cx.peek` has got a signal. @type {(id: string, signal: Message) => void} */
export function notePeek(id, { name, number }) {
  deleteRows(id, PEEKED + name);
  store(id, PEEKED + name, `${number}`);
}

/**
 * Returns the names of the signals that a `cx.peek` has got, and that are still queued after a row `NEXT_RUN`.
 * @type {(id: string) => string[]}
 */
export function peekedForNextRun(id) {
  const peeked = `select cast(value as integer) from rsm_messages where run = ?1 and name glob '${PEEKED}*'`;
  /** @type {{name: string}[]} */
  const rows = select(`select name from rsm_messages where run = ?1 and number in (${peeked}) and not (${OWN_ROWS})`, id);
  return rows.map(({ name }) => name);
}

/** Returns the names of a run's queued signals, unless a `cx.peek` has got all values. @type {(id: string) => string[]} */
export function unreadSignals(id) {
  const newest = `select name, max(number) number from rsm_messages where ${OWN_ROWS} and name not glob '[$#]*'
    group by name order by min(number)`;
  /** @type {Message[]} */
  const signals = select(newest, id);
  const unread = signals.filter(({ name, number }) => number > Number(readRows(id, PEEKED + name)[0] ?? 0));
  return unread.map(({ name }) => name.replace(RESERVED, ""));
}

/**
 * Stores a message for a run. Returns false if the run has ended.
 * @type {(id: string, name: string, json: string) => boolean}
 */
export function send(id, name, json) {
  if (typeof id !== "string") throw new TypeError("the id of a run must be a string");
  /** @type {Recipient[]} */
  const [run] = select("select id, workflow, started_ms from rsm_runs where id = ? and status = 'waiting'", id);
  if (!run) return false;
  const delayMs = name === CANCEL_MESSAGE || name[0] !== "$" ? prepareFor(run, name) : registerResult(id);
  if (name !== CANCEL_MESSAGE || delayMs !== undefined) store(id, name, json);
  if (delayMs !== undefined) native.after(delayMs, wakeCall(run));
  return true;
}

/**
 * Prepares a run for a signal or a cancellation. Returns 0 if a timer must wake the run. If a message of the same name
 * is pending, its timer serves this message too.
 * @type {(run: Recipient, name: string) => 0 | undefined}
 */
function prepareFor(run, name) {
  const { id } = run;
  const isFirst = !hasMessage(id, name);
  if (name === CANCEL_MESSAGE) {
    // A parent can't stop a child that has stopped already, so it has no say in the runs that follow.
    if (hasMessage(id, NEXT_RUN) && !hasStopped(/** @type {Run} */ (findRun(id)))) dropAllStarts(id);
    native.retryFailed(wakeCall(run).slice(0, -"}}".length));
    if (isFirst) change("update rsm_runs set is_cancelled = 1 where id = ?", id);
    return isFirst ? 0 : undefined;
  }
  const last = "select 1 from rsm_messages where run = ? and name not glob '[$#]*' limit 1 offset ?";
  if (select(last, id, SIGNALS_MAX - 1).length > 0)
    throw new RangeError(`${SIGNALS_MAX} signals wait for this run already`);
  return isFirst && Object.values(findRun(id)?.waits ?? {}).some((wait) => wait.message === name) ? 0 : undefined;
}

/** Cancels a run by its id, and drops the starts that wait for its end. Returns false if it has ended. @param {string} id */
export function cancelRun(id) {
  const isSent = send(id, CANCEL_MESSAGE, "");
  if (isSent) dropAllStarts(id);
  return isSent;
}

/** @param {string} id */
function dropAllStarts(id) {
  if (change("delete from rsm_messages where run = ? and name = ?", id, NEXT_RUN)) releaseReserved(id);
}

/** Lets the run take the signals that were reserved for the next run. @param {string} id */
export function releaseReserved(id) {
  if (change("update rsm_messages set name = ltrim(name, ?2) where run = ?1 and name glob ?2 || '*'", id, RESERVED))
    forgetRows();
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
