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

const UPGRADE_STEP = 'See "Routes" in the changelog';
/** The members of a method's `cx` that a handler has too. */
const SHARED = ["user", "visitor", "id", "accounts", "findRun"];

/**
 * Checks the option `routes`, and returns its lists for the interface.
 * @type {(routes: Routes) => object}
 */
export function routeSettings(routes) {
  if (!routes.methods || ["passwords", "tokens", "cookies"].some((name) => name in routes)) {
    const rule = "`fetch` sees the real request, and changes data by `await cx.call(method, args)`";
    throw new TypeError(`\`routes\` needs \`methods\`, and no lists of secrets: ${rule}. ${UPGRADE_STEP}`);
  }
  checkOptions("`routes`", routes, ["paths", "fetch", "methods", "signed"]);
  const { paths, fetch, methods, signed = [] } = routes;
  if (typeof fetch !== "function") throw new TypeError("`routes` needs a function as its `fetch`");
  if (!paths?.length) throw new TypeError('`routes` needs `paths`, such as ["/api"]');
  for (const [name, list] of Object.entries({ paths, signed })) {
    if (!Array.isArray(list) || list.some((item) => typeof item !== "string")) {
      throw new TypeError(`\`${name}\` of \`routes\` must be a list of strings`);
    }
  }
  return { paths, signed, methods: Object.keys(methods) };
}

/** The result of a call that a handler must await. The call is made only then, so the engine notices a missing `await`. */
class Answer {
  #number;
  /** @type {Promise<unknown> | undefined} */
  #promise;

  /** @param {number} number The number that the engine has given to the call. */
  constructor(number) {
    this.#number = number;
  }

  /** @type {Promise<unknown>["then"]} */
  then(onResult, onError) {
    this.#promise ??= new Promise((resolve, reject) => {
      engine.awaitAnswer(this.#number, resolve, (error) => reject(new Refusal(error)));
    });
    return this.#promise.then(onResult, onError);
  }

  /** @type {Promise<unknown>["catch"]} */
  catch(onError) {
    return this.then(undefined, onError);
  }

  /** @type {Promise<unknown>["finally"]} */
  finally(onEnd) {
    return this.then().finally(onEnd);
  }
}

/**
 * Returns the `cx` of a handler. `cx` is that of methods.
 * @type {(methods: Routes["methods"], cx: object) => object}
 */
function handlerContext(methods, cx) {
  const names = new Map(Object.entries(methods).map(([name, method]) => [method, name]));
  const own = {
    /** @type {(method: never, args?: unknown, options?: {scope?: string | number}) => Answer} */
    call(method, args = {}, options) {
      if (options) checkOptions("cx.call()", options, ["scope"]);
      const scope = options?.scope ?? null;
      if (scope !== null) own.scope(scope);
      return new Answer(engine.askMethod(names.get(method) ?? "", args));
    },
    scope: (/** @type {string | number} */ owner) => engine.setScope(typeof owner === "number" ? `${owner}` : owner),
    hashPassword: (/** @type {string} */ password) => new Answer(engine.askPassword(password)),
    /** @type {(password: string, hash: string) => Answer} */
    checkPassword: (password, hash) => new Answer(engine.askPassword(password, hash)),
    newToken() {
      const [token, hash] = engine.newToken();
      return { token, hash };
    },
    hashToken: engine.hashToken,
    get address() {
      return engine.address();
    },
  };
  const inherited = Object.entries(Object.getOwnPropertyDescriptors(cx)).map(([name, descriptor]) => {
    const get = () => {
      throw new TypeError(`a route's handler has no cx.${name}: use it in a request, and await cx.call() of that`);
    };
    return [name, SHARED.includes(name) ? descriptor : { get }];
  });
  return Object.freeze(Object.defineProperties(own, Object.fromEntries(inherited)));
}

/** Keeps the text out of the errors of `JSON.parse`. A router logs such an error, and the text may have a password. */
function unquoteJsonErrors() {
  const { parse } = JSON;
  JSON.parse = (text, reviver) => {
    try {
      return parse(text, reviver);
    } catch (error) {
      if (error instanceof SyntaxError) error.message = error.message.replace(/^(unexpected token)[^]*/i, "$1 in JSON");
      throw error;
    }
  };
}

/**
 * Declares the function that the engine calls for each run of the handler.
 * @type {(routes: Routes, cx: object) => Declaration}
 */
export function declareRoutes({ fetch, methods }, cx) {
  const routeContext = /** @type {never} */ (handlerContext(methods, cx));
  unquoteJsonErrors();
  // Hono's default error handler asks an error for its response by this method.
  Object.defineProperty(Refusal.prototype, "getResponse", {
    /** @this {Refusal} */
    value() {
      const [status, , body] = encodeRefusal(this);
      return new Response(body, { status, headers: { "content-type": "application/json" } });
    },
  });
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
