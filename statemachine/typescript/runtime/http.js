// Fetches, their answers, and webhooks: between the forms for authors and those of src/context.rs.

import { engine } from "./engine.js";
import { Refusal, checkOptions } from "./errors.js";
import { native } from "./native.js";
import { t } from "./types.js";

/** @typedef {import("replicator").FetchRequest} FetchRequest */
/** @typedef {import("replicator").WebhookResponse} WebhookResponse */
/** @typedef {[string, string][]} Pairs */

const FETCH_OPTIONS = "url method headers query json form body timeoutMs atMostOnce secretsIn".split(" ");

/** @type {(body: unknown) => Uint8Array | undefined} */
function bytesOf(body) {
  if (typeof body === "string") return native.encodeUtf8(body);
  if (body === undefined || body instanceof Uint8Array) return body;
  throw new TypeError("`body` must be a string or a Uint8Array: use `json` for other values");
}

/** @type {(request: FetchRequest) => object} */
export function completeRequest(request) {
  checkOptions("the request of cx.fetch", request, FETCH_OPTIONS);
  const { url, json, form, body } = request;
  if (typeof url !== "string") throw new TypeError("the request of cx.fetch needs a string as its `url`");
  const bodies = [json, form, body].filter((given) => given !== undefined).length;
  if (bodies > 1) throw new TypeError("a request has only one of `json`, `form` and `body`");
  return {
    ...request,
    method: request.method?.toUpperCase() ?? (bodies > 0 ? "POST" : "GET"),
    json: json === undefined ? undefined : t.json.stringify(json),
    body: bytesOf(body),
    secretsIn: request.secretsIn ?? [],
  };
}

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
  const response = /** @type {WebhookResponse} */ (typeof given === "string" ? { body: given } : (given ?? {}));
  checkOptions("a webhook's response", response, ["status", "headers", "body", "json"]);
  const { status, headers = {}, body, json } = response;
  if (json === undefined) return { status, headers, body: bytesOf(body), isRefused };
  const hasType = Object.keys(headers).some((name) => name.toLowerCase() === "content-type");
  const typed = hasType ? headers : { ...headers, "content-type": "application/json" };
  return { status, headers: typed, body: bytesOf(t.json.stringify(json)), isRefused };
}
