// Reports what the standards have and a service lacks.
//
// Packages catch such errors, and go on with a worse result: i18next writes an amount without its currency. So the
// log gets the message too, once. src/lacks.rs says what that means for queries and refused requests.

import { native } from "../native.js";

/** A message may quote a user's input, so the log gets only this much of it. */
const LOGGED_LENGTH_MAX = 400;

/**
 * Logs and throws "`owner` of a service lacks `what`. `advice`", as in `lacks("Intl", 'the unit "byte"', "Use …")`.
 * @type {(owner: string, what: string, advice: string, toError?: (message: string) => Error) => never}
 */
export function lacks(owner, what, advice, toError = RangeError) {
  throw toError(logLack(owner, what, advice));
}

/**
 * Only logs the message, and returns it. That is for a member which stays undefined, because packages test for it.
 * @type {(owner: string, what: string, advice: string) => string}
 */
export function logLack(owner, what, advice) {
  const message = `the ${owner} of a service lacks ${what}. ${advice}`;
  native.logOnce(`warning: ${message.slice(0, LOGGED_LENGTH_MAX)}`);
  return message;
}
