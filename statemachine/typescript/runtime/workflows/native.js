// The functions of the engine that only workflows use: src/workflows.rs, recorded_rows.rs and dropped_values.rs.

/**
 * Dropped values whose paths differ only in a leading index, such as `[0].to.phone` and `[1].to.phone`. `name` is then
 * ".to.phone", `hashes` stand for "", ".to" and ".to.phone", and `ranges` is `[[0, 2]]`.
 * @typedef {[name: string, hashes: number[], ranges: [start: number, end: number][]]} DroppedField
 */

/**
 * @typedef {object} Native
 * @property {() => number} callNumber Tells the running call of a method or a timer from all others of this instance.
 * @property {(timeMs: number, seed: string, isReplay: boolean) => void} enterStretch A replay writes no log lines.
 * @property {() => number} leaveStretch Returns how many random bytes were drawn.
 * @property {() => void} enterCleanUp Until the stretch ends, promises wake only clean-ups.
 *   quickjs/hooks/clean-up.patch
 * @property {(prefix: string) => void} retryFailed Makes the failed timers due whose calls begin with `prefix`.
 * @property {(isLocked: boolean) => void} lockTables Makes the tables of tables.js read-only, or writable again.
 * @property {(part: () => void) => void} callAlone Keeps the callers out of the stacks of errors.
 * @property {() => void} runJobs Runs the jobs of promises until none is left.
 * @property {() => unknown[]} takeUnhandled The errors of promises that have no handler so far.
 * @property {() => void} joinSchemes Lets `"Bearer " + literal` count as a literal. src/literals.rs
 * @property {() => Uint8Array} answerBytes The answer of the running timer, as in docs/reference/guest-abi.md.
 * @property {() => string | null} answerKey The idempotency key that the cluster gave the running timer's request.
 * @property {() => number} timerFailures How often the running timer has failed.
 * @property {(numbers: string) => void} withdraw Keeps the requests of these timers, which spaces separate, from being
 *   sent, unless they may have arrived already.
 * @property {(id: string, fault: string) => void} noteLookUp Makes this call fail at its end with `fault`, unless it
 *   also notes `id` with an empty one.
 * @property {() => string | null} callSite The files and lines of the author's running functions.
 * @property {(error: unknown) => string} describeError With file and line.
 * @property {(statement: unknown) => [text: string, parameters: number]} describeSql src/statement.rs
 * @property {(statement: unknown, type: unknown, method: string) => unknown[][]} recordRows src/recorded_rows.rs
 * @property {(record: unknown[][], type: unknown) => unknown[]} readRows
 * @property {(record: unknown[][], type: unknown) => DroppedField[]} droppedColumns
 * @property {(json: string, type: unknown) => DroppedField[] | null} droppedFields Null if `type` can't decode `json`.
 * @property {(before: number, text: string) => number} hash
 * @property {() => void} collect Frees cycles, such as those of a function that waits for ever.
 */

/** @type {Native & import("../native.js").Native & import("../engine.js").Engine} */
export const native = Reflect.get(globalThis, "$native");
