// The calls of `replicator workflows`, and the check before an activation (docs/reference/guest-abi.md).

import { refuse } from "../errors.js";
import { Declaration, signalTypes } from "../functions.js";
import { asType, t } from "../types.js";
import { Activation } from "./activation.js";
import { CHILD, SINGLE } from "./batches.js";
import { DroppedValues } from "./dropped.js";
import { START } from "./execution.js";
import { LARGE, NEXT_RUN, NOTE, RESERVED, cancelChildren, cancelRun, readRows, store } from "./messages.js";
import { native } from "./native.js";
import { end, nameOf, resultOf, workflows } from "./runs.js";
import { change, findRun, journalOf, phaseOf, select, selectRuns } from "./tables.js";

/** @import { Type } from "../types.js" */
/** @import { Execution, Stretch } from "./execution.js" */
/** @import { Run } from "./tables.js" */

const OPERATOR = "operator:workflows";
/** How many of a run's steps are listed, from its end. */
const STEPS_MAX = 1_000;
/** How many changed calls are named for one run. */
const CHANGES_MAX = 20;

/** Keeps an answer below the limit on outputs. @type {(text: string, length?: number) => string} */
const cut = (text, length = 100) => (text.length > length ? `${text.slice(0, length).toWellFormed()}…` : text);

/** @type {(labels: string[], max: number, length?: number) => string[]} */
const some = (labels, max, length) => [
  ...labels.slice(0, max).map((label) => cut(label, length)),
  ...(labels.length > max ? [`${labels.length - max} more`] : []),
];

/** @type {(run: Run) => object} */
function describe(run) {
  const { id, workflow, status, user, started_ms, waits, result } = run;
  const labels = Object.values(waits).map(({ label }) => label);
  const phase = phaseOf(run);
  return { id, workflow, status, phase, user, started_ms, waits: some(labels, 3), result: result && cut(result) };
}

/** @type {(args: {limit: number, first?: string[]}) => object} */
function listRuns({ limit, first = [] }) {
  const runs = first.flatMap((id) => findRun(id) ?? []);
  for (const which of ["is null order by started_ms", "is not null order by ended_ms desc"]) {
    runs.push(...selectRuns(`ended_ms ${which} limit ?`, limit).filter(({ id }) => !first.includes(id)));
  }
  /** @type {object[]} */
  const [counts] = select("select count(*) total, count(*) - count(ended_ms) waiting from rsm_runs");
  return { total: 0, waiting: 0, ...counts, runs: runs.slice(0, limit).map(describe) };
}

/** @type {(args: {id: string}) => object | null} */
function listSteps({ id }) {
  /** @type {Stretch[]} */
  const journal = journalOf(id).map(({ stretch }) => JSON.parse(stretch));
  const steps = journal.slice(-STEPS_MAX).map(({ time, after, value, calls }) => {
    const [[step, call], { status = "", error = "" }] = [after.split(".").map(Number), Object(value)];
    const event = `${journal[step - 1]?.calls[call - 1][0] ?? after} ${status}${error}`.trim();
    const labels = calls.map(([label]) => label);
    return { time_ms: time, after: cut(event, 200), calls: some(labels, 8) };
  });
  const run = findRun(id);
  const omitted_steps = journal.length - steps.length;
  return run ? { ...describe(run), steps, omitted_steps, left_undone: readRows(id, NOTE) } : null;
}

/**
 * Returns the runs whose journals are more than half full, the fullest first.
 * @type {(args: {limit: number}) => object}
 */
function listLargeRuns({ limit }) {
  const large = "select id, workflow, cast(value as integer) percent from rsm_messages cross join rsm_runs on id = run";
  return select(`${large} where name = ? order by percent desc limit ?`, LARGE, limit);
}

/**
 * Checks the stored values that a run hasn't read yet: the arguments of its first step and of its successors, signals,
 * and results of children. Throws if one of the run's own doesn't fit its type.
 * @type {(execution: Execution) => void}
 */
function checkPending(execution) {
  const { dropped } = execution;
  const { id, workflow, waits } = execution.run;
  /** @type {(subject: string, type: Type | undefined, json: string) => void} */
  const check = (subject, type, json) => {
    type?.parse(json, `run ${JSON.stringify(id)} of ${workflow}: ${subject}`);
    dropped?.checkJson(subject, type, json);
  };
  const args = waits[START]?.args;
  if (args) check("the arguments", execution.workflow.args, args);
  /** @type {{name: string, value: string}[]} */
  const messages = select("select name, value from rsm_messages where run = ? order by number", id);
  for (const [position, { name, value }] of messages.entries()) {
    if (dropped) dropped.place = `message ${position}`;
    if (name === NEXT_RUN) {
      const next = JSON.parse(value).run;
      const subject = `the arguments of a pending start of ${next.workflow}`;
      dropped?.checkJson(subject, workflows.get(next.workflow)?.args, next.args);
    } else if (name.startsWith(CHILD) || name.startsWith(SINGLE)) {
      const wait = name.startsWith(CHILD) ? execution.findReceiver(name) : name.slice(SINGLE.length);
      const child = workflows.get(execution.waits.get(wait ?? "")?.child ?? "");
      const [status, result] = child ? JSON.parse(value) : [];
      if (child && status === "done") checkResult(execution, child, result);
    } else if (name[0] !== "$" && name[0] !== "#") {
      const signal = name.replace(RESERVED, "");
      check(`the pending signal ${signal}`, signalTypes.get(signal), value);
    }
  }
}

/** @type {(execution: Execution, child: Declaration, json: string | null) => void} */
function checkResult(execution, child, json) {
  try {
    resultOf(child, json, execution.dropped);
  } catch (error) {
    throw execution.fail(`the pending result of ${nameOf(child)} doesn't fit: ${Object(error).message}`);
  }
}

/**
 * Replays a waiting run. Returns its past calls and open waits that now have other values, if there are any.
 * @type {(run: Run, dropped?: DroppedValues) => object[]}
 */
function checkWaiting(run, dropped) {
  /** @type {[string, number][]} */
  const changed = [];
  checkPending(new Activation(run, journalOf(run.id), changed, dropped).execution);
  if (changed.length === 0) return [];
  const calls = some([...new Set(changed.map(([call]) => call))], CHANGES_MAX, 200);
  const digest = native.hash(0, changed.map(([, hash]) => hash).join()).toString(36);
  return [{ run: run.id, workflow: run.workflow, calls, digest }];
}

/** Checks the result that `cx.findRun` gives for a run that is done. @type {(run: Run, dropped: DroppedValues) => void} */
function checkDone({ workflow, result }, dropped) {
  // No call can ask for the result of a workflow that the module no longer has.
  const returns = workflows.get(workflow)?.returns;
  if (!returns) return;
  if (String(result) !== "null") dropped.checkJson("the result", returns, String(result));
  else if (returns !== t.void) dropped.checkNull("the result", returns);
}

/** @type {(args: {after: string, limit: number, replays: boolean, skips_drops?: boolean}) => object} */
function checkRuns({ after, limit, replays, skips_drops }) {
  const hasValues = "status in ('waiting', 'done')";
  const runs = selectRuns(`id > ? and ${hasValues} order by id limit ?`, after, limit);
  /** @type {{faults: string[], changes: object[], drops: object[]}} */
  const { faults, changes, drops } = { faults: [], changes: [], drops: [] };
  for (const run of replays ? runs : []) {
    const dropped = new DroppedValues();
    try {
      if (run.status === "waiting") changes.push(...checkWaiting(run, skips_drops ? undefined : dropped));
      else if (!skips_drops) checkDone(run, dropped);
    } catch (error) {
      faults.push(cut(Object(error).message, 1_000));
    }
    if (dropped.fields.length > 0) drops.push({ run: run.id, workflow: run.workflow, fields: dropped.fields });
    if (run.status === "waiting") native.collect();
  }
  return { last: runs.at(-1)?.id ?? null, faults, changes, drops };
}

/** @type {(args: {id: string}) => boolean} */
function endRun({ id }) {
  const run = findRun(id);
  if (run?.status === "waiting") {
    cancelChildren(run);
    store(id, NOTE, "was ended by an operator, without any further clean-up");
    end(run, "cancelled", null);
  } else if (run) change("delete from rsm_runs where id = ?", id);
  return run !== undefined;
}

/**
 * @type {(role: string, args: Record<string, Type>, run: (args: never) => unknown) =>
 *   Declaration}
 */
function forOperators(role, args, run) {
  /** @type {(cx: object, args: never) => unknown} */
  const checked = (_, args) =>
    native.user() === OPERATOR ? run(args) : refuse("this is for operators: use `replicator workflows`");
  return new Declaration(role, args, t.json, checked);
}

export const operatorFunctions = Object.entries({
  $runs: forOperators("query", { limit: t.int, first: asType(t.list(t.string).optional()) }, listRuns),
  $steps: forOperators("query", { id: t.string }, listSteps),
  $large_runs: forOperators("query", { limit: t.int }, listLargeRuns),
  $check_runs: forOperators(
    "query",
    { after: t.string, limit: t.int, replays: t.boolean, skips_drops: asType(t.boolean.optional()) },
    checkRuns,
  ),
  $cancel_run: forOperators("request", { id: t.string }, (/** @type {{id: string}} */ { id }) =>
    cancelRun(id),
  ),
  $end_run: forOperators("request", { id: t.string }, endRun),
});
