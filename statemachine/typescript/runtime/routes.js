// The option `routes` of `service()`: calls the author's `fetch` with a standard `Request`. src/routes.rs is the other side.

import { engine } from "./engine.js";
import { Refusal, checkOptions } from "./errors.js";
import { Declaration } from "./functions.js";
import { inspect } from "./globals/inspect.js";
import { linesOf } from "./globals/web/headers.js";
import { Response, contentOf, receivedRequest } from "./globals/web/messages.js";
import { t } from "./types.js";

/** @typedef {[status: number, headers: string, body: string | Uint8Array | null]} EncodedResponse */
/** @typedef {Parameters<typeof receivedRequest>[0]} EncodedRequest */
/** @typedef {import("replicator").Routes} Routes */

const LISTS = ["paths", "passwords", "tokens", "cookies", "signed"];

/**
 * Checks the option `routes`, and returns its lists for the interface.
 * @type {(routes: Routes) => object}
 */
export function routeSettings(routes) {
  checkOptions("`routes`", routes, [...LISTS, "fetch"]);
  if (typeof routes.fetch !== "function") throw new TypeError("`routes` needs a function as its `fetch`");
  const lists = Object.entries(routes).filter(([name, list]) => LISTS.includes(name) && list !== undefined);
  const [wrong] = lists.find(([, list]) => !Array.isArray(list) || list.some((item) => typeof item !== "string")) ?? [];
  if (wrong) throw new TypeError(`\`${wrong}\` of \`routes\` must be a list of strings`);
  if (!routes.paths?.length) throw new TypeError('`routes` needs `paths`, such as ["/api"]');
  return Object.fromEntries(lists);
}

/**
 * Declares the function that the engine calls for each request to a route.
 * @type {(routes: Routes, cx: object) => Declaration}
 */
export function declareRoutes({ fetch }, cx) {
  const own = {
    hashPassword: (/** @type {string} */ password) => engine.resolvePassword(password),
    /** @type {(password: string, hash: string) => boolean} */
    checkPassword: (password, hash) => engine.resolvePassword(password, hash) !== null,
    newToken: engine.newToken,
    keepChanges: engine.keepChanges,
  };
  const descriptors = { ...Object.getOwnPropertyDescriptors(cx), ...Object.getOwnPropertyDescriptors(own) };
  const routeContext = Object.freeze(Object.create(Object.getPrototypeOf(cx), descriptors));
  /** @type {(cx: object, request: EncodedRequest) => EncodedResponse | Promise<EncodedResponse>} */
  const run = (_, request) => {
    try {
      const response = fetch(/** @type {never} */ (receivedRequest(request)), routeContext);
      return response instanceof Response ? encode(response) : Promise.resolve(response).then(encode, encodeRefusal);
    } catch (error) {
      return encodeRefusal(error);
    }
  };
  return new Declaration("routes", {}, t.void, run);
}

/** @type {(response: unknown) => EncodedResponse} */
function encode(response) {
  if (response instanceof Response) return [response.status, linesOf(response.headers), contentOf(response)];
  throw new TypeError(`\`fetch\` of \`routes\` must return a Response, not ${inspect(response)}`);
}

/**
 * Responds to a `Refusal` as a method does. Throws any other error.
 * @type {(error: unknown) => EncodedResponse}
 */
function encodeRefusal(error) {
  if (!(error instanceof Refusal)) throw error;
  return [409, "content-type:application/json", t.json.stringify({ error: error.error })];
}
