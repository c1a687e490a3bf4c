// Declarations of methods, timers, webhooks and workflows.

import { engine } from "./engine.js";
import { checkName, checkOptions } from "./errors.js";
import { withAnswer, withWebhook } from "./http.js";
import { asType, t } from "./types.js";

/** @typedef {import("./types.js").Type} Type */
/** @typedef {Record<string, Type>} Fields */
/** @typedef {import("./engine.js").Run} Run */

/** A function of the service. It gets its name from `service()`. */
export class Declaration {
  /**
   * @param {string} role One of `Role` in src/definition.rs, or `workflow`.
   * @param {Fields} args
   * @param {unknown} returns
   * @param {unknown} run
   */
  constructor(role, args, returns, run) {
    if (typeof run !== "function") throw new TypeError(`the last argument of ${role}() must be a function`);
    if (Object.getPrototypeOf(args) === engine.typePrototype) {
      throw new TypeError("the arguments must be a plain object of types, such as { seat: t.string } or Seat.fields");
    }
    this.role = role;
    this.kind = role === "unsigned_webhook" ? "webhook" : role;
    this.place = engine.location() ?? "";
    this.args = t.object(args);
    this.returns = asType(returns);
    this.refusal = role === "request" || role === "query" ? t.string : t.json;
    this.run = /** @type {Run} */ (run);
    this.text = "";
    this.name = "";
    /** @type {{at: string} | {every_ms: number} | undefined} */
    this.schedule = undefined;
  }

  /** @param {string} schedule */
  at(schedule) {
    if (typeof schedule !== "string") throw new TypeError('.at() takes a schedule, such as "02:00 UTC"');
    return withSchedule(this, { at: schedule });
  }

  /** @param {number} periodMs */
  every(periodMs) {
    if (!(Number.isFinite(periodMs) && periodMs > 0)) throw new TypeError(".every() takes milliseconds, more than 0");
    return withSchedule(this, { every_ms: periodMs });
  }

  /** @param {string} text */
  doc(text) {
    this.text = text;
    return this;
  }

  /** @param {unknown} type */
  fails(type) {
    this.refusal = asType(type);
    return this;
  }
}

/** @type {(timer: Declaration, schedule: Declaration["schedule"]) => Declaration} */
function withSchedule(timer, schedule) {
  if (timer.kind !== "timer" || Object.keys(timer.args.description.fields ?? {}).length > 0) {
    throw new TypeError("only a timer() without arguments can have a schedule");
  }
  if (timer.schedule) throw new TypeError("a timer has one schedule; let a second timer call the same code");
  if (hasTakenSchedules) throw new TypeError("give the schedule before service(), or use cx.at() or cx.every()");
  timer.schedule = schedule;
  scheduledTimers.add(timer);
  return timer;
}

/** The timers that have a schedule. @type {Set<Declaration>} */
const scheduledTimers = new Set();
let hasTakenSchedules = false;

/**
 * Returns the names and schedules of those `timers` that have one. Throws if a timer with a schedule is missing there,
 * as it would never run.
 * @type {(timers: [string, Declaration][]) => [string, object][]}
 */
export function takeSchedules(timers) {
  hasTakenSchedules = true;
  const missing = [...scheduledTimers].find((timer) => !timers.some(([, listed]) => listed === timer));
  if (missing) throw new TypeError(`the timer at ${missing.place} has a schedule: list it in the service's \`timers\``);
  return timers.flatMap(([name, { schedule }]) => (schedule ? [[name, schedule]] : []));
}

/** @type {(args: Fields, returns: unknown, run?: Run) => Declaration} */
export function request(args, returns, run) {
  return run ? new Declaration("request", args, returns, run) : new Declaration("request", args, t.void, returns);
}

/** @type {(args: Fields, returns: Type, run: Run) => Declaration} */
export function query(args, returns, run) {
  if (!run) throw new TypeError("query() takes the arguments, the result's type and a function: query({}, t.int, …)");
  return new Declaration("query", args, returns, run);
}

/** @type {(args: Fields, run: Run) => Declaration} */
export const timer = (args, run) => new Declaration("timer", args, t.void, run);

/** @type {(args: Fields, run: Parameters<typeof withAnswer>[0]) => Declaration} */
export const onAnswer = (args, run) => new Declaration("answer", args, t.void, run && withAnswer(run));

/** @type {(run: Parameters<typeof withWebhook>[0], options?: {unsigned?: boolean}) => Declaration} */
export function webhook(run, options = {}) {
  checkOptions("a webhook", options, ["unsigned"]);
  return new Declaration(options.unsigned ? "unsigned_webhook" : "webhook", {}, t.void, run && withWebhook(run));
}

/** The types of signals, by their names. @type {Map<string, Type>} */
export const signalTypes = new Map();

/** @type {(name: string, type: unknown) => {name: string, type: Type}} */
export function signal(name, type) {
  checkName("a signal", name);
  signalTypes.set(name, asType(type));
  return Object.freeze({ name, type: asType(type) });
}
