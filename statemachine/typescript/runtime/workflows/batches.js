// Batches the results of a fan-out: of many children or requests that one run awaits at once.
//
// Each wake-up replays the whole run, so a wake-up for each result would cost the square of their number. Instead, the
// results wait as messages until all have arrived, or for a delay that is proportional to the cost of a replay.
//
// The batch is step 0 of the journal. Engines up to release 0.7 would drop the collected answers. They can't replay
// this step, so a rollback to them names the run.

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

/** @type {(id: string) => {missing: number, delayMs: number} | undefined} */
export function findBatch(id) {
  /** @type {{stretch: string}[]} */
  const [row] = select("select stretch from rsm_steps where run = ? and number = 0", id);
  return row && JSON.parse(row.stretch);
}

/** @type {(id: string, missing: number, delayMs: number) => void} */
function storeBatch(id, missing, delayMs) {
  const stretch = JSON.stringify({ time: 0, after: "batch", calls: [], missing, delayMs });
  change("insert into rsm_steps values (?1, 0, ?2) on conflict do update set stretch = ?2", id, stretch);
}

/**
 * Counts a new result for the run `id`, and returns in how many milliseconds a timer must wake the run. Undefined if
 * the timer of an earlier result serves.
 * @type {(id: string) => number | undefined}
 */
export function countResult(id) {
  const batch = findBatch(id);
  if (batch) storeBatch(id, batch.missing - 1, batch.delayMs);
  if (batch?.missing === 1) return 0;
  const isFirst = select(`select 1 from rsm_messages where run = ? and ${IS_RESULT} limit 1`, id).length === 0;
  return isFirst ? (batch?.delayMs ?? 0) : undefined;
}

/**
 * Begins, renews or ends a run's batch at the end of a wake-up, before `run.waits` loses the waits that have ended. A
 * batch begins only after a result, so that the first result, which may decide a race, isn't delayed.
 * @type {(execution: Execution, hasResult: boolean) => void}
 */
export function renewBatch({ run, waits }, hasResult) {
  if (Object.keys(run.waits).length < RESULTS_MIN) return;
  let awaited = 0;
  waits.forEach(({ kind }) => (awaited += Number(kind === "child" || kind === "read" || kind === "write")));
  if (awaited < RESULTS_MIN || !(hasResult || findBatch(run.id)))
    return void change("delete from rsm_steps where run = ? and number = 0", run.id);
  const arrived = `select 1 from rsm_messages where run = ? and (${IS_RESULT} or name glob '${SINGLE}*')`;
  storeBatch(run.id, awaited - select(arrived, run.id).length, awaited * DELAY_MS_PER_RESULT);
}

/**
 * Gives each result of a batch that has failed a timer of its own. So a step that throws holds up no other result, and
 * steps that are costly don't share one call's fuel.
 * @param {Execution} execution
 */
export function splitBatch(execution) {
  const { run } = execution;
  /** @type {{number: number, name: string}[]} */
  const results = select(
    `select number, name from rsm_messages where run = ? and ${IS_RESULT} order by number`,
    run.id,
  );
  for (const { number, name } of results.length > 1 ? results : []) {
    const id = execution.findReceiver(name);
    if (!id) continue;
    change("update rsm_messages set name = ? where run = ? and number = ?", SINGLE + id, run.id, number);
    run.waits[id].timer = native.after(0, wakeCall(run, id));
  }
}
