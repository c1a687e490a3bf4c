// Runs one test at a time, for the host.
//
// The engine can't call the host. So the host asks `$testStep` what the test waits for, does it, and passes the result
// to `$testContinue`. Both take and return JSON.

import { inspect } from "../globals/inspect.js";
import { advice } from "../globals/missing.js";

/** @typedef {{ message: string, file?: string, line?: number }} Failure */
/** @typedef {{ step: object, resolve(value: unknown): void, reject(error: Error): void }} WaitingStep */

/** @type {{ name: string, run: () => unknown }[]} */
const tests = [];
/** The running test. `end` is null after a success. */
let current = newRun();
let hasBegun = false;

function newRun() {
  return {
    /** @type {WaitingStep[]} */ steps: [],
    /** @type {Map<Promise<unknown>, Error>} The promises that nobody has awaited, and where they were made. */
    unawaited: new Map(),
    /** @type {Failure | null | undefined} */ end: undefined,
    services: 0,
  };
}

/** @type {(name: string, run: () => unknown) => void} */
export function test(name, run) {
  if (hasBegun) throw new Error("tests can't be nested: call test() at the top level of the file");
  if (typeof name !== "string" || typeof run !== "function") throw new TypeError("test() takes a name and a function");
  tests.push({ name, run });
}

/**
 * Asks the host for something. Steps are done in the order in which they were asked for.
 * @param {object} step
 * @returns {Promise<unknown>}
 */
export function ask(step) {
  return new Promise((resolve, reject) => current.steps.push({ step, resolve, reject }));
}

/**
 * Asks the host for a new service, and returns its number.
 * @param {object} start
 */
export function startService(start) {
  if (!hasBegun) throw new Error("call start() inside of a test, so that each test has a fresh service");
  ask({ start });
  return current.services++;
}

/**
 * A promise that notices when it is awaited.
 * @template T
 * @extends {Promise<T>}
 */
class Watched extends Promise {
  /** @type {Promise<T>["then"]} */
  then(fulfilled, rejected) {
    current.unawaited.delete(this);
    return super.then(fulfilled, rejected);
  }
}

/**
 * Runs asynchronous work of the library. Its errors get the stack of this call, which has the test's line. The test
 * fails unless it awaits the result: otherwise an error would go unnoticed.
 * @template T
 * @param {() => Promise<T>} work
 * @returns {Promise<T>}
 */
export function watch(work) {
  const origin = new Error("this call isn't awaited; write await before it");
  /** @type {Promise<T>} */
  const promise = new Watched((resolve, reject) => {
    work().then(resolve, (error) => {
      if (error instanceof Error && !place(error)) error.stack = origin.stack;
      reject(error);
    });
  });
  current.unawaited.set(promise, origin);
  return promise;
}

/**
 * Returns the innermost line of the author's files in an error's stack.
 * @param {Error} error
 */
function place(error) {
  const frames = `${error.stack}`.matchAll(/^ +at (?:.*? \()?(.+?):(\d+)(?::\d+)?\)?$/gm);
  // Generated code has the line 0.
  const [, file, line] = [...frames].find(([, file, line]) => +line && !/^replicator:|node_modules\//.test(file)) ?? [];
  return file === undefined ? undefined : { file, line: Number(line) };
}

/** @type {(error: unknown) => Failure} */
function describe(error) {
  if (!(error instanceof Error)) return { message: `it has thrown ${inspect(error)}` };
  const message = error.name === "Error" ? error.message : `${error.name}: ${error.message}`;
  return { message: [message, advice(error)].filter(Boolean).join(". "), ...place(error) };
}

/** @param {number} number */
async function begin(number) {
  const run = (current = newRun());
  hasBegun = true;
  try {
    await tests[number].run();
    const [forgotten] = run.unawaited.values();
    run.end = forgotten ? describe(forgotten) : null;
  } catch (error) {
    run.end = describe(error);
  }
}

Object.assign(globalThis, {
  $testNames: () => JSON.stringify(tests.map(({ name }) => name)),

  /** @param {string} json */
  $testContinue(json) {
    const input = JSON.parse(json);
    if ("begin" in input) begin(input.begin);
    else if ("error" in input) current.steps.shift()?.reject(new Error(input.error));
    else current.steps.shift()?.resolve(input.ok);
    return "null";
  },

  $testStep() {
    const { end, steps } = current;
    if (end !== undefined) return JSON.stringify({ end }, (_, value) => value?.toWellFormed?.() ?? value);
    return JSON.stringify(steps[0]?.step ?? { end: { message: "it awaits a promise that nothing will settle" } });
  },
});
