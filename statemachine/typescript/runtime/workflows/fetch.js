// The standard `fetch`, as a wait for a fetch of the cluster.
//
// A request that changes something must not be reported as failed while it may still succeed. So once it has begun,
// neither an abort nor a cancellation ends the wait. And if the node gives up without knowing the result, a request
// with an `Idempotency-Key` is sent again, for as long as payment providers remember such keys.

import { setReceived } from "../globals/web/headers.js";
import { Request, Response, contentOf, signalOf } from "../globals/web/messages.js";
import { completeRequest } from "../http.js";
import { wakeCall } from "./execution.js";
import { native } from "./native.js";
import { pack, unpack } from "./values.js";

/** @import { RequestOptions } from "../globals/web/messages.js" */
/** @import { Execution } from "./execution.js" */
/**
 * @typedef {{status?: number, error?: string, mayHaveArrived: boolean, headers: string, body: string |
 *   Uint8Array}} Answer
 */

/** The headers that the node sets itself. It also decompresses answers, unless a request has `accept-encoding`. */
const OWN_HEADERS = "accept-encoding connection content-length expect host te trailer transfer-encoding upgrade".split(
  " ",
);
const OWN_OPTIONS = new Map(["timeoutMs", "atMostOnce", "secretsIn"].map((name) => [name.toLowerCase(), name]));
const KEY = "idempotency-key";
const DOUBT_MAX_MS = 23 * 3_600_000;
const TOO_LATE = "the result is unknown after 23 hours, and the server may have forgotten the idempotency key";
const PAUSE_MS = 60_000;

/** @type {(execution: Execution, input: unknown, options?: RequestOptions) => Promise<Response>} */
export function fetch(execution, input, options) {
  const { promise, resolve, reject } = Promise.withResolvers();
  const fail = (/** @type {unknown} */ error) => {
    // A library may turn the error into a result, so the log gets it too.
    native.log(`fetch() has failed: ${Object(error).message}`);
    reject(error);
  };
  try {
    if (options && !execution.replaying && execution.form.isStrict) checkSpelling(execution, options);
    begin(execution, new Request(input, options), resolve, fail);
  } catch (error) {
    fail(error);
  }
  return promise;
}

/**
 * Fails at a misspelt option of the cluster. Other unknown options pass, as libraries hand their own to `fetch`.
 * @type {(execution: Execution, options: object) => void}
 */
function checkSpelling(execution, options) {
  for (const name in options) {
    const meant = OWN_OPTIONS.get(name.replaceAll("_", "").toLowerCase());
    if (meant && meant !== name && execution.stopping.storedPhase !== "stopping")
      throw execution.fail(`fetch() has no option ${name}, but ${meant}`);
  }
}

/**
 * @type {(execution: Execution, request: Request, resolve: (response: Response) => void, reject: (error: unknown) =>
 *   void) => void}
 */
function begin(execution, request, resolve, reject) {
  const { method, url, headers, settings, redirect } = request;
  if (redirect !== "follow") throw new TypeError(`the node follows redirects, so \`redirect\` can't be "${redirect}"`);
  const signal = signalOf(request);
  signal?.throwIfAborted();
  const body = contentOf(request) ?? undefined;
  const hash = native.hash(native.hash(0, url), typeof body === "object" ? body.toBase64() : (body ?? ""));
  // A later version of the library may choose another key, but a repetition must have the first one.
  const key = headers.has(KEY) && execution.call(KEY, hash, () => headers.get(KEY));
  if (key) headers.set(KEY, key);
  /** @type {(call: string) => string} */
  const send = (call) => {
    const sent = Object.fromEntries([...headers].filter((header) => !OWN_HEADERS.includes(header[0])));
    return native.fetch(completeRequest({ ...settings, url, method, headers: sent, body }), call);
  };
  const isRead = method === "GET" || method === "HEAD";
  const mayRepeat = key && !settings.atMostOnce && settings.timeoutMs === undefined;
  // A library's own attempts share the time of the first.
  const firstSent = (key && execution.doubts.get(key)) || Date.now();
  const isTooLate = () => Date.now() - firstSent >= DOUBT_MAX_MS;
  if (isTooLate()) throw Object.assign(new TypeError(TOO_LATE), { mayHaveArrived: true });

  /** @type {import("./execution.js").Wait} */
  const wait = {
    label: `${method} ${url.split("?", 1)[0]}`,
    kind: isRead ? "read" : "write",
    hadEffect: isRead ? undefined : hadEffect,
    take(isRepeated) {
      const bytes = native.answerBytes();
      // The timer of a pause has no answer.
      const hasPaused = isRepeated && bytes.length === 0;
      const answer = parseAnswer(bytes);
      if (hasPaused) answer.error = TOO_LATE;
      answer.mayHaveArrived ||= isRepeated;
      if (!mayRepeat || isTooLate() || !leavesDoubt(answer, isRepeated)) {
        return { value: Object.assign(answer, { body: pack(answer.body) }) };
      }
      if (hasPaused && hasChanged) throw execution.fail(`"${wait.label}" must be sent again, but has changed`);
      const call = wakeCall(execution.run, id, true);
      execution.run.waits[id].timer = hasPaused ? send(call) : native.after(PAUSE_MS, call);
      return undefined;
    },
    /** @param {Answer} answer */
    end(answer) {
      const { status, error, mayHaveArrived, headers, body } = answer;
      if (key && leavesDoubt(answer, true)) execution.doubts.set(key, firstSent);
      if (status) {
        const response = new Response(unpack(body), { status }, true);
        response.url = url;
        setReceived(response.headers, headers);
        return resolve(response);
      }
      // Packages such as p-retry know errors of the network by this form, which is that of Chrome.
      const message = `Failed to fetch (${wait.label}: ${error}${mayHaveArrived ? "; the request may have arrived" : ""})`;
      reject(Object.assign(new TypeError(message), { mayHaveArrived }));
    },
  };
  const id = execution.wait(wait, hash, send);
  const { hasChanged } = execution;
  if (isRead) {
    signal?.addEventListener("abort", () => execution.abandon(id, "abort") && reject(signal.reason));
  }
}

/** @type {(answer: Answer) => boolean} */
const hadEffect = ({ status, mayHaveArrived }) => (status ? status < 400 || status >= 500 : mayHaveArrived);

/**
 * Whether the server may still act on a request, or may have acted.
 * @type {(answer: Answer, isRepeated: boolean) => boolean}
 */
function leavesDoubt({ status, error, mayHaveArrived, body }, isRepeated) {
  if (!status) return mayHaveArrived && !error?.startsWith("an operator");
  // Stripe and Resend answer so while they work on the first copy.
  if (status === 409) return /idempotency_key_in_use|concurrent_idempotent/.test(`${body}`);
  return status >= 500 ? status !== 501 && status !== 505 : status === 429 || (status === 408 && isRepeated);
}

/** @type {(bytes: Uint8Array) => Answer} */
function parseAnswer(bytes) {
  let end = bytes.indexOf(10);
  while (end >= 0 && bytes[end + 1] !== 10) end = bytes.indexOf(10, end + 1);
  if (end < 0)
    return { error: "the answer doesn't fit the module's memory", mayHaveArrived: true, headers: "", body: "" };
  // The node's own fields, such as `:status`, come first.
  let headers = native.decodeUtf8(bytes.subarray(0, end + 1), false);
  /** @type {Record<string, string | undefined>} */
  const own = {};
  while (headers[0] === ":") {
    const colon = headers.indexOf(":", 1);
    const next = headers.indexOf("\n") + 1;
    own[headers.slice(1, colon)] = headers.slice(colon + 1, next).trim();
    headers = headers.slice(next);
  }
  const { status, error, arrived } = own;
  const content = bytes.subarray(end + 2);
  const text = native.decodeUtf8(content, false);
  const body = text.includes("\ufffd") || text.includes("\0") ? content : text;
  return {
    status: status ? Number(status) : undefined,
    error,
    mayHaveArrived: arrived !== "no",
    headers: headers.trimEnd(),
    body,
  };
}
