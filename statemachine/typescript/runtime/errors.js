// The exceptions of the module "replicator".

import { inspect } from "./globals/inspect.js";

export class Refusal extends Error {
  /** @param {unknown} error */
  constructor(error) {
    super(typeof error === "string" ? error : inspect(error));
    this.error = error;
  }
}
Refusal.prototype.name = "Refusal";

/** @type {(error: unknown) => never} */
export function refuse(error) {
  throw new Refusal(error);
}

export class Cancelled extends Error {
  constructor() {
    super("the run was cancelled");
  }
}
Cancelled.prototype.name = "Cancelled";

export class SqlError extends Error {
  /**
   * @param {string} message
   * @param {boolean} isConstraint
   * @param {string} [code]
   */
  constructor(message, isConstraint, code) {
    super(message);
    this.isConstraint = isConstraint;
    this.code = code;
  }
}
SqlError.prototype.name = "SqlError";

/**
 * Throws unless `name` can be an identifier in the generated clients.
 * @type {(what: string, name: unknown) => void}
 */
export function checkName(what, name) {
  if (typeof name !== "string" || !/^[A-Za-z_]\w*$/.test(name)) {
    throw new TypeError(`${inspect(name)} can't be the name of ${what}: use English letters, digits and _`);
  }
}

/**
 * Throws if `options` has another property than `known`. Types aren't checked during the build, so a misspelt option
 * would be ignored.
 * @type {(what: string, options: object, known: string[]) => void}
 */
export function checkOptions(what, options, known) {
  if (typeof options !== "object" || options === null) throw new TypeError(`${what} must be an object`);
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`${what} has no option ${unknown}, but ${known.join(", ")}`);
}
