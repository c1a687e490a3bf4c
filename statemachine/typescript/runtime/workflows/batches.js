// Batches the results of a fan-out: of many children or requests that one run awaits at once.
//
// Each wake-up replays the whole run, so a wake-up for each result would cost the square of their number. Instead, the
// results wait as messages until all have arrived, or for a delay that is proportional to the cost of a replay.
//
// The batch is stored as step 0 of the journal.

import { wakeCall } from "./execution.js";
import { native } from "./native.js";
import { change, select } from "./tables.js";

/** @import { Execution } from "./execution.js" */

/** The number of awaited results from which they are batched. */
const RESULTS_MIN = 50;
const DELAY_MS_PER_RESULT = 5;

/** The names of the messages with results. The child's id follows `CHILD`, and the request's wait follows `ANSWER`. */
export const [CHILD, ANSWER] = ["$child:", "$answer:"];
/** The name of a row with a result that a timer of its own delivers. The id of the wait follows. */
export const SINGLE = "#single:";
/** The condition for the rows with results. */
export const IS_RESULT = `(name glob '${CHILD}*' or name glob '${ANSWER}*')`;

/**
 * @typedef {object} Batch
 * @property {number} missing How many results haven't arrived.
 * @property {number} delayMs
 * @property {boolean} takesErrors Whether a step has handled a failed request. Until then such a step may well throw,
 *   which would hold up the whole batch.
 */

/** @type {(id: string) => Batch | undefined} */
export function findBatch(id) {
  /** @type {{stretch: string}[]} */
  const [row] = select("select stretch from rsm_steps where run = ? and number = 0", id);
  return row && JSON.parse(row.stretch).batch;
}

/** @type {(id: string, batch: Batch) => void} */
function storeBatch(id, batch) {
  const stretch = JSON.stringify({ time: 0, after: "batch", calls: [], batch });
  change("insert into rsm_steps values (?1, 0, ?2) on conflict do update set stretch = ?2", id, stretch);
}

/**
 * Adds a new result to the batch of the run `id`, and returns in how many milliseconds a timer must wake the run.
 * Undefined if the timer of an earlier result serves.
 * @type {(id: string) => number | undefined}
 */
export function registerResult(id) {
  const batch = findBatch(id);
  if (batch) storeBatch(id, { ...batch, missing: batch.missing - 1 });
  if (batch?.missing === 1) return 0;
  const isFirst = select(`select 1 from rsm_messages where run = ? and ${IS_RESULT} limit 1`, id).length === 0;
  return isFirst ? (batch?.delayMs ?? 0) : undefined;
}

/**
 * Begins, renews or ends a run's batch at the end of a wake-up, before `run.waits` loses the waits that have ended. A
 * batch begins only after a result, so that the first result, which may decide a race, isn't delayed.
 * @type {(execution: Execution, call: {hadRows: boolean, hasResult: boolean, hasError: boolean}) => void}
 */
export function renewBatch({ run, waits }, { hadRows, hasResult, hasError }) {
  if (!hadRows && Object.keys(run.waits).length < RESULTS_MIN) return;
  let awaited = 0;
  waits.forEach(({ kind }) => (awaited += Number(kind === "child" || kind === "read" || kind === "write")));
  const old = awaited >= RESULTS_MIN && findBatch(run.id);
  if (old || (hasResult && awaited >= RESULTS_MIN)) {
    const arrived = `select 1 from rsm_messages where run = ? and (${IS_RESULT} or name glob '${SINGLE}*')`;
    const missing = awaited - select(arrived, run.id).length;
    const takesErrors = hasError || Boolean(old && old.takesErrors);
    storeBatch(run.id, { missing, delayMs: awaited * DELAY_MS_PER_RESULT, takesErrors });
  } else {
    change("delete from rsm_steps where run = ? and number = 0", run.id);
  }
}

/**
 * Gives each result of a batch that has failed a timer of its own. So a step that throws no longer holds up the other
 * results, and steps that are costly don't share one call's fuel.
 * @param {Execution} execution
 */
export function splitBatch(execution) {
  const { run } = execution;
  /** @type {{number: number, name: string}[]} */
  const results = select(
    `select number, name from rsm_messages where run = ? and ${IS_RESULT} order by number`,
    run.id,
  );
  if (results.length <= RESULTS_MIN && results.every(({ name }) => name.startsWith(CHILD))) return;
  for (const { number, name } of results) {
    const id = execution.findReceiver(name);
    if (!id) continue;
    change("update rsm_messages set name = ? where run = ? and number = ?", SINGLE + id, run.id, number);
    run.waits[id].timer = native.after(0, wakeCall(run, id));
  }
}
