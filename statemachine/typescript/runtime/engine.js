// The functions of the engine that the module "replicator" uses, besides those in native.js. The engine reads the hooks
// from the same object.

/**
 * @typedef {object} Engine
 * @property {(kind: string, parts: unknown, min?: number, max?: number) => object} type src/types.rs
 * @property {object} typePrototype
 * @property {(text: TemplateStringsArray, ...parameters: unknown[]) => object} sql src/statement.rs
 * @property {(parameters: unknown[], separator?: object) => object} sqlList
 * @property {(value: unknown) => object} sqlJson
 * @property {(text: string, parameters?: unknown[]) => object} sqlUnsafe
 * @property {(settings: string, functions: Declared[], cx: object, refusal: unknown) => void} declare src/definition.rs
 * @property {() => string | null} location File and line of the author's code that is running. src/natives.rs
 * @property {() => [code: object, meta: object][]} modules quickjs/variables.c, like the next six.
 * @property {(code: object) => Variable[]} closure
 * @property {(object: object) => string | undefined} definingFile
 * @property {(object: object, children?: object[]) => number} fingerprint
 * @property {() => void} recordHeap
 * @property {(prototype: object) => object[]} recordedInstances
 * @property {() => (object | number)[]} heapChanges
 * @property {(object: object) => boolean} isWeak Whether the object is a `WeakMap` or a `WeakSet`. src/variables.rs
 * @property {() => string | null} user src/context.rs, like all that follow.
 * @property {() => string | null} visitor
 * @property {() => string | null} caller
 * @property {() => string} id
 * @property {(topic: string, json: string) => void} emit
 * @property {(delayMs: number, call: string) => string} after
 * @property {(periodMs: number, call: string) => string} every
 * @property {(schedule: string, call: string) => string} at
 * @property {(request: object, call: string) => string} fetch
 * @property {(text: unknown) => boolean} isSecretLiteral
 * @property {(timerId: string) => boolean} cancel
 * @property {(name: string) => string | null} answerHeader
 * @property {(body: Uint8Array, name: string) => string | null} formField
 * @property {(name: string) => string | null} findAccount
 * @property {(user: string) => boolean} deleteAccount
 * @property {(name: string) => boolean} freeName
 * @property {(user: string, validMs: number) => {code?: string, error?: string}} passwordCode
 * @property {(name: string, args: unknown) => number} askMethod src/routes.rs, like the next six.
 * @property {(password: string, hash?: string) => number} askPassword
 * @property {(number: number, resolve: (value: unknown) => void, refuse: (error: unknown) => void) => void} awaitAnswer
 * @property {(scope: string) => void} setScope
 * @property {() => [token: string, hash: string]} newToken
 * @property {(token: string) => string} hashToken
 * @property {() => string | null} address
 * @property {(workflows: Named[], cx: object) => {functions: Named[], cx: object}} [declareWorkflows] workflows/index.js
 */

/**
 * A function that the engine calls with `cx`, its arguments, and the answer to a fetch.
 * @typedef {object} Declared
 * @property {string} name
 * @property {string} role One of `Role` in src/definition.rs.
 * @property {boolean} isInternal Whether only the handler of the routes can call the function.
 * @property {string} place
 * @property {import("./types.js").Type} args
 * @property {import("./types.js").Type} returns
 * @property {import("./types.js").Type} refusal
 * @property {Run} run
 */

/**
 * A variable as an object, whose `value` follows it. Functions that share a variable see the same `address`.
 * @typedef {{name: string, address: number, value: unknown}} Variable
 */

/** @typedef {[name: string, declaration: import("./functions.js").Declaration]} Named */

/** @typedef {(cx: object, args: never, answer: never) => unknown} Run */

/** @type {Engine} */
export const engine = Reflect.get(globalThis, "$native");
