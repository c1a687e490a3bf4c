// `loggedIn`, the function that decides what a provider's user may do.

import { Declaration } from "./functions.js";
import { t } from "./types.js";

/** The result of `loggedIn` that limits a login or token to reading. */
export const readOnly = Symbol("readOnly");

/**
 * Declares the method that nodes call for `loggedIn`. Its result is the SDK's `Access`.
 * @type {(loggedIn: (cx: never, profile: never) => unknown) => Declaration}
 */
export function declareLoggedIn(loggedIn) {
  if (typeof loggedIn !== "function") throw new TypeError("`loggedIn` must be a function");
  /** @type {(cx: never, profile: { claims: string, scopes: string }) => Promise<string>} */
  const run = async (cx, { claims, scopes, ...rest }) => {
    const profile = { ...rest, claims: JSON.parse(claims), scopes: JSON.parse(scopes) };
    return (await loggedIn(cx, /** @type {never} */ (profile))) === readOnly ? "read_only" : "full";
  };
  return new Declaration("logged_in", {}, t.string, run);
}
