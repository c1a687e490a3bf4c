// The object `cx`. All calls share one: the engine knows which call is running.

import { engine } from "./engine.js";
import { Refusal } from "./errors.js";
import { completeRequest } from "./http.js";

/** @typedef {import("./functions.js").Declaration} Declaration */
/** @typedef {import("./types.js").Type} Type */

/**
 * @param {Map<Declaration, string>} timerNames
 * @param {Map<string | undefined, Type>} events The types of the events, by their names.
 * @returns {object}
 */
export function createContext(timerNames, events) {
  /** @type {(timer: Declaration, args: unknown, role: "timer" | "answer") => string} */
  function callOf(timer, args, role) {
    const name = timerNames.get(timer);
    if (timer?.role === "workflow")
      throw new TypeError("a workflow is no timer: declare a timer() that calls cx.start() with the workflow");
    if (name === undefined) throw new TypeError("the timer must be among the `timers` of service()");
    if (timer.role !== role) {
      throw new TypeError(`${name} must be declared by ${role === "timer" ? "timer" : "onAnswer"}() for this`);
    }
    return `{"${name}":${timer.args.stringify(args ?? {})}}`;
  }

  return Object.freeze({
    get user() {
      return engine.user();
    },
    get visitor() {
      return engine.visitor();
    },
    get caller() {
      return engine.caller();
    },
    id: engine.id,
    cancel: engine.cancel,
    /** @type {(topic: string, type: Type | undefined, event: unknown) => void} */
    emit(topic, type, event) {
      const name = type?.description?.name;
      const declared = events.get(name);
      if (!declared) throw new TypeError("the second argument of cx.emit must be among the `events` of service()");
      engine.emit(topic, `{"${name}":${declared.stringify(event)}}`);
    },
    /** @type {(delayMs: number, timer: Declaration, args: unknown) => string} */
    after: (delayMs, timer, args) => engine.after(delayMs, callOf(timer, args, "timer")),
    /** @type {(periodMs: number, timer: Declaration, args: unknown) => string} */
    every: (periodMs, timer, args) => engine.every(periodMs, callOf(timer, args, "timer")),
    /** @type {(schedule: string, timer: Declaration, args: unknown) => string} */
    at: (schedule, timer, args) => engine.at(schedule, callOf(timer, args, "timer")),
    /** @type {(request: import("replicator").FetchRequest, then: Declaration, args: unknown) => string} */
    fetch: (request, then, args) => engine.fetch(completeRequest(request), callOf(then, args, "answer")),
    accounts: Object.freeze({
      find: engine.findAccount,
      delete: engine.deleteAccount,
      freeName: engine.freeName,
      /** @type {(user: string, validMs: number) => string} */
      passwordCode(user, validMs) {
        const { code, error } = engine.passwordCode(user, validMs);
        if (code === undefined) throw new Refusal(error);
        return code;
      },
    }),
  });
}
