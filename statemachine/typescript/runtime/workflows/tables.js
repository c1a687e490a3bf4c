// The tables of runs, of their journals, and of the messages that wait for them (docs/reference/guest-abi.md).
//
// The first run creates them, and only `change` can write them. Those that are written in the middle of a stretch have
// no rowid, so that the author's `last_insert_rowid()` stays what it was.

import { SqlError } from "../errors.js";
import { native } from "./native.js";

/**
 * @typedef {object} Run
 * @property {string} id
 * @property {string} workflow
 * @property {"waiting" | "done" | "refused" | "cancelled"} status
 * @property {string | null} user
 * @property {string | null} parent
 * @property {number} started_ms
 * @property {string | null} result The result or the refusal, as JSON.
 * @property {Record<string, StoredWait>} waits By the ids of the waits.
 * @property {0 | 1} is_cancelled Whether a cancellation was sent to the run.
 */

/**
 * @typedef {object} StoredWait
 * @property {string} label
 * @property {string | null} timer
 * @property {string} [message] The name of the message that ends the wait.
 * @property {Phase} [phase] Only if the run has stopped.
 * @property {number} [resent] How often the request was sent again, as its step had failed.
 * @property {number} [resentMs] When the oldest copy that may have had an effect was sent, if that isn't the first.
 * @property {string} [key] The idempotency key that the cluster gave the first copy of such a request.
 * @property {string} [args] The run's arguments, while it waits for its first step.
 */

/** @typedef {"stopping" | "cleaning up"} Phase */

const SCHEMA = [
  `create table if not exists rsm_runs (id text primary key, workflow text not null, status text not null, user text,
     parent text, started_ms integer not null, ended_ms integer, result text, waits text not null,
     is_cancelled integer not null) strict, without rowid`,
  "create index if not exists rsm_runs_by_time on rsm_runs (ended_ms, started_ms)",
  `create table if not exists rsm_steps (run text not null references rsm_runs on delete cascade,
     number integer not null, stretch text not null, primary key (run, number)) strict`,
  `create table if not exists rsm_messages (run text references rsm_runs on delete cascade, number integer,
     name text not null, value text not null, primary key (run, number)) strict, without rowid`,
];

/** The methods of statements before statements.js makes them use the journal. */
const { all, run } = Object.getPrototypeOf(native.sqlUnsafe(""));

/** @type {(error: unknown) => boolean} */
const lacksTables = (error) => error instanceof SqlError && /no such table: (main\.)?rsm_/.test(error.message);

/** @type {<T>(text: string, ...parameters: unknown[]) => T[]} */
export function select(text, ...parameters) {
  try {
    return all.call(native.sqlUnsafe(text, parameters));
  } catch (error) {
    if (lacksTables(error)) return [];
    throw error;
  }
}

/** Returns the number of changed rows. @type {(text: string, ...parameters: unknown[]) => number} */
export function change(text, ...parameters) {
  native.lockTables(false);
  try {
    return run.call(native.sqlUnsafe(text, parameters));
  } catch (error) {
    if (!lacksTables(error)) throw error;
    for (const statement of SCHEMA) run.call(native.sqlUnsafe(statement));
    return run.call(native.sqlUnsafe(text, parameters));
  } finally {
    native.lockTables(true);
  }
}

/** @type {(condition: string, ...parameters: unknown[]) => Run[]} */
export function selectRuns(condition, ...parameters) {
  /** @type {Run[]} */
  const runs = select(`select * from rsm_runs where ${condition}`, ...parameters);
  runs.forEach((run) => (run.waits = JSON.parse(String(run.waits))));
  return runs;
}

/** @type {(id: unknown) => Run | undefined} */
export function findRun(id) {
  if (typeof id !== "string") throw new TypeError("the id of a run must be a string");
  return selectRuns("id = ?", id)[0];
}

/** @type {(run: Run) => Phase | undefined} */
export const phaseOf = (run) => Object.values(run.waits)[0]?.phase;

/** Whether a waiting run was cancelled, or its function has ended. @type {(run: Run) => boolean} */
export const hasStopped = (run) => run.is_cancelled === 1 || phaseOf(run) !== undefined;

/**
 * Returns the stretches of a run as JSON, with their sizes. Step 0 is no stretch (batches.js).
 * @type {(id: string) => {stretch: string, bytes: number}[]}
 */
export const journalOf = (id) =>
  select("select stretch, octet_length(stretch) bytes from rsm_steps where run = ? and number > 0 order by number", id);

/** Whether a message with this name waits for a run. @type {(id: string, name: string) => boolean} */
export const hasMessage = (id, name) =>
  select("select 1 from rsm_messages where run = ? and name = ? limit 1", id, name).length > 0;
