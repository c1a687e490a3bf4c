// Fetches, their answers, and webhooks: between the forms for authors and those of src/context.rs.

import { engine } from "./engine.js";
import { Refusal, checkOptions } from "./errors.js";
import { inspect } from "./globals/inspect.js";
import { URL, URLSearchParams } from "./globals/url.js";
import { Response, contentOf } from "./globals/web/messages.js";
import { native } from "./native.js";
import { t } from "./types.js";

/** @typedef {import("replicator").FetchInit} FetchInit */
/** @typedef {import("replicator").WebhookResponse} WebhookResponse */
/** @typedef {[string, string][]} Pairs */

const FETCH_OPTIONS = "url method headers query json form body timeoutMs secretsIn".split(" ");
const CONNECTION_HEADERS = "connection content-length keep-alive te trailer transfer-encoding upgrade".split(" ");
const HEADERS_MAX = 100;

/** @type {(body: unknown) => Uint8Array | undefined} */
function bytesOf(body) {
  if (typeof body === "string") return native.encodeUtf8(body);
  if (body === undefined || body instanceof Uint8Array) return body;
  throw new TypeError("`body` must be a string or a Uint8Array: use `json` for other values");
}

/**
 * Lists the fields of a form, a query or the headers. A list repeats its field, and `undefined` leaves it out.
 * @type {(option: string, given: unknown) => Pairs}
 */
function pairsOf(option, given) {
  if (given === undefined) return [];
  const fields = typeof given === "string" && option !== "headers" ? new URLSearchParams(given) : (given ?? []);
  const wrong = () => new TypeError(`\`${option}\` must be an object, or a list of pairs of a name and a value`);
  if (typeof fields !== "object") throw wrong();
  const entries = Symbol.iterator in fields ? [.../** @type {Iterable<unknown>} */ (fields)] : Object.entries(fields);
  return entries.flatMap((entry) => {
    if (!Array.isArray(entry) || entry.length !== 2) throw wrong();
    if (typeof entry[1] === "string") return [[String(entry[0]), entry[1]]];
    const [name, values] = [String(entry[0]), [entry[1]].flat().filter((value) => value !== undefined)];
    if (!values.every(hasText)) {
      throw new TypeError(`${name} in \`${option}\` is no text: use JSON.stringify, or names such as "${name}[key]"`);
    }
    return values.map((value) => /** @type {[string, string]} */ ([name, String(value)]));
  });
}

/** @type {(value: unknown) => boolean} */
function hasText(value) {
  if (typeof value !== "object" || value === null) return typeof value !== "function";
  return ![undefined, Object.prototype.toString, Array.prototype.toString].includes(value.toString);
}

/**
 * Joins the values of a repeated header, as the node would send only the last.
 * @type {(headers: Pairs) => Pairs}
 */
function joinRepeated(headers) {
  if (headers.length < 2) return headers;
  /** @type {Map<string, string>} */
  const joined = new Map();
  for (const [name, value] of headers) joined.set(name, joined.has(name) ? `${joined.get(name)}, ${value}` : value);
  return [...joined];
}

/** @type {(request: FetchInit) => object} */
export function completeRequest(request) {
  checkOptions("the request of cx.fetch", request, FETCH_OPTIONS);
  const { url, json, form, body } = request;
  if (typeof url !== "string" && !(url instanceof URL)) {
    throw new TypeError("the request of cx.fetch needs a string as its `url`");
  }
  if (url instanceof URL && /%7Bsecret(:|%3A)/.test(url.href)) {
    native.log("`URL` has encoded a placeholder, which gets no secret. Write your own into `query`, or into a string");
  }
  const bodies = [json, form, body].filter((given) => given !== undefined).length;
  if (bodies > 1) throw new TypeError("a request has only one of `json`, `form` and `body`");
  const fields = body instanceof URLSearchParams ? body : form;
  return {
    ...request,
    method: request.method?.toUpperCase() ?? (bodies > 0 ? "POST" : "GET"),
    headers: joinRepeated(pairsOf("headers", request.headers)),
    query: pairsOf("query", request.query),
    form: fields === undefined || fields === null ? undefined : pairsOf("form", fields),
    jsonText: json === undefined ? undefined : t.json.stringify(json),
    bytes: fields ? undefined : bytesOf(body),
    secretsIn: [request.secretsIn ?? []].flat(),
  };
}

const HIDDEN_SECRET =
  "btoa hides a placeholder, so the node can't fill in the secret. For basic authentication, " +
  "write the URL as https://USER:{secret:NAME}@HOST/; otherwise encode the secret in its file";

Object.assign(globalThis, {
  btoa: new Proxy(btoa, {
    apply(encode, self, given) {
      if (engine.isSecretLiteral(given[0])) throw new TypeError(HIDDEN_SECRET);
      // This may be a user's text, which must not make the call fail.
      if (typeof given[0] === "string" && given[0].includes("{secret:")) native.log(HIDDEN_SECRET);
      return Reflect.apply(encode, self, given);
    },
  }),
});

class Body {
  #bytes;

  /** @param {Uint8Array} bytes */
  constructor(bytes) {
    this.#bytes = bytes;
  }

  bytes() {
    return this.#bytes;
  }

  text() {
    return native.decodeUtf8(this.#bytes, false).replace(/^\uFEFF/, "");
  }

  json(type = t.json) {
    return type.parse(this.text());
  }
}

/**
 * Gives the timer of a fetch an `Answer`.
 * @param {(cx: object, args: unknown, answer: object) => unknown} run
 * @returns {(cx: object, args: unknown, answer: {body: Uint8Array, error: string | null}) => unknown}
 */
export function withAnswer(run) {
  return (cx, args, { body, ...answer }) =>
    run(cx, args, Object.assign(new Body(body), answer, { ok: answer.error === null, header: engine.answerHeader }));
}

/** @type {(pairs: Pairs, name: string) => string | null} */
const find = (pairs, name) => pairs.find(([known]) => known === name)?.[1] ?? null;

/**
 * Gives a webhook's function a `WebhookRequest`, and converts its result or refusal.
 * @param {(cx: object, request: object) => unknown} run
 * @returns {(cx: object, webhook: {body: Uint8Array, headers: Pairs, parameters: Pairs}) => Promise<object>}
 */
export function withWebhook(run) {
  return async (cx, { body, headers, parameters, ...rest }) => {
    /** @type {Record<string, (name: string) => string | null>} */
    const readers = {
      header: (name) => find(headers, name.toLowerCase()),
      parameter: (name) => find(parameters, name),
      field: (name) => engine.formField(body, name),
    };
    try {
      return completeResponse(await run(cx, Object.assign(new Body(body), rest, readers)), false);
    } catch (error) {
      if (error instanceof Refusal) return completeResponse(error.error, true);
      throw error;
    }
  };
}

/** @type {(given: unknown, isRefused: boolean) => object} */
function completeResponse(given, isRefused) {
  if (given instanceof Response) {
    // 200 is the default of a `Response`, and would tell the sender of a refused request that all is well.
    const status = isRefused && given.status === 200 ? undefined : given.status;
    return completeResponse({ status, headers: given.headers, body: contentOf(given) ?? undefined }, isRefused);
  }
  const response = /** @type {WebhookResponse} */ (typeof given === "string" ? { body: given } : (given ?? {}));
  const { status, headers, body, json } = response;
  // An empty list, a `Map` or an `Error` has no keys, so it would pass as an empty response.
  if (Object.prototype.toString.call(response) !== "[object Object]" && (status ?? body ?? json) === undefined) {
    throw new TypeError("a webhook's response must be a text, or an object such as { json } or { body }");
  }
  checkOptions("a webhook's response", response, ["status", "headers", "body", "json"]);
  if (json !== undefined && body) throw new TypeError("a webhook's response has only one of `json` and `body`");
  const pairs = pairsOf("headers", headers || []);
  const hasType = pairs.some(([name]) => name.toLowerCase() === "content-type");
  if (json !== undefined && !hasType) pairs.push(["content-type", "application/json"]);
  const bytes = bytesOf(json === undefined ? body : t.json.stringify(json));
  return { status: responseStatus(status), headers: responseHeaders(pairs), body: bytes, isRefused };
}

/** @type {(status: unknown) => number | undefined} */
function responseStatus(status) {
  if (status === undefined || status === null || status === false) return undefined;
  if (/^[2-5]\d\d$/.test(String(status))) return Number(status);
  throw new TypeError(`\`status\` must be a whole number from 200 to 599, not ${inspect(status)}`);
}

/**
 * Throws for headers that a node refuses (`ResponseHead::check`), so that unit tests notice them.
 * @type {(pairs: Pairs) => Record<string, string>}
 */
function responseHeaders(pairs) {
  for (const [name, value] of pairs) {
    const wrong = (/** @type {string} */ why) => new TypeError(`${JSON.stringify(name)} in \`headers\` ${why}`);
    if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name)) throw wrong("is no valid name");
    if (CONNECTION_HEADERS.includes(name.toLowerCase())) throw wrong("belongs to the connection: leave it out");
    if (/[^\t -~\x80-\uffff]/.test(value)) throw wrong("has a line break or another control character");
    // Browsers don't split joined cookies.
    if (name.toLowerCase() === "set-cookie" && pairs.filter(([other]) => other === name).length > 1) {
      throw wrong("can have only one value");
    }
  }
  const joined = joinRepeated(pairs);
  if (joined.length > HEADERS_MAX) throw new TypeError(`a webhook's response has at most ${HEADERS_MAX} headers`);
  return Object.fromEntries(joined);
}
