// The types of all that differs between the two forms of `workflow`: that of module.js, and that of outdated/.
//
// Both have the same tables, journals and waits. So a run goes on when its source is moved from one to the other.

/** @import { Declaration } from "../functions.js" */
/** @import { Execution, Wait } from "./execution.js" */
/** @import { Run } from "./tables.js" */

/** @typedef {{id?: string, again?: boolean}} StartOptions */
/** @typedef {{workflow: string, user: string | null, args: string, again?: boolean}} NewRun */

/**
 * @typedef {object} Form
 * @property {new (execution: Execution) => StoppingRules} Stopping
 * @property {boolean} isStrict Whether the functions of `cx` refuse arguments that they don't know.
 * @property {Record<string, (execution: Execution) => unknown>} members The form's own members of a run's `cx`.
 * @property {(call: string, workflow: Declaration, args: unknown, options: StartOptions) => void} checkStart
 * @property {(existing: Run, wanted: NewRun) => boolean} replaces Whether a new run takes the id of an existing one now.
 * @property {string[]} waitOptions The options of `cx.waitFor`.
 * @property {(execution: Execution, promise: Promise<unknown>, wait: Wait) => () => boolean} watchSignal Returns
 *   `takesSignal` for the `wait` that settles `promise`.
 * @property {(run: Run, args: string, delivered: number) => void} [beginInCall] Executes a run's first step at the end
 *   of the current call. Without this function, a timer does that.
 */

/**
 * How one execution of a run stops.
 * @typedef {object} StoppingRules
 * @property {boolean} isOver Whether the run has nothing left to do.
 * @property {boolean} takesCancellation Whether a cancellation would change anything.
 * @property {boolean} [resendsRequests] Whether a rejected request is sent again if its step keeps failing.
 * @property {number} [cleanUpCount] How many clean-ups the code has registered.
 * @property {number} journalRoom The share of its limits that the journal may take.
 * @property {import("./tables.js").Phase} [storedPhase] What other calls learn of the run. Undefined until it stops.
 * @property {(call: () => Promise<unknown>, isCancelled: boolean) => void} begin Calls the workflow's function, and
 *   sets the execution's outcome at its end.
 * @property {() => void} cancel
 * @property {(kind: Wait["kind"], label: string) => boolean} admits Whether a wait begins. Otherwise it never ends.
 * @property {(wait: Wait) => void} [onWaitBegun]
 * @property {(wait: Wait, value: unknown) => void} onWaitEnded
 * @property {() => void} [onWithdrawn] Called for each request that a cancellation has kept from being sent.
 * @property {(error: unknown) => void} onError Gets an error that the workflow's code hasn't caught.
 * @property {(ending: unknown) => void} [onStrayEnding] Gets a `Refusal` or `Cancelled` that no promise handles.
 * @property {() => void} endStretch
 * @property {() => void} [onEnded] Called once, before the run or its round ends.
 */

export {};
