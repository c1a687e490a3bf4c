// The standard `fetch`, as a wait for a fetch of the cluster.
//
// A request that changes something must not be reported as failed while it may still succeed. So once it may have
// arrived, neither an abort nor a cancellation ends the wait. And if the node gives up without knowing the result, a
// request with an `Idempotency-Key` is sent again, for as long as payment providers remember such keys.
//
// A step that fails after an answer without effect, such as 401, would fail with that answer for ever. So its request
// is sent again too. A POST or PATCH without a key is sent again only if the server certainly hasn't executed it.

import { setReceived } from "../globals/web/headers.js";
import { Request, Response, contentOf, signalOf } from "../globals/web/messages.js";
import { completeRequest } from "../http.js";
import { hadEffect, isHarmlessFailure, isTurnedAway, isWithdrawn, leavesDoubt } from "./answers.js";
import { wakeCall } from "./execution.js";
import { native } from "./native.js";
import { unpack } from "./values.js";

/** @import { RequestOptions } from "../globals/web/messages.js" */
/** @import { Execution } from "./execution.js" */
/** @import { Answer, Received } from "./answers.js" */

/** The headers that the node sets itself. It also decompresses answers, unless a request has `accept-encoding`. */
const OWN_HEADERS = "accept-encoding connection content-length expect host te trailer transfer-encoding upgrade".split(
  " ",
);
const OWN_OPTIONS = new Map(["timeoutMs", "secretsIn"].map((name) => [name.toLowerCase(), name]));
const KEY = "idempotency-key";
const DOUBT_MAX_MS = 23 * 3_600_000;
const TOO_LATE = "the result is unknown after 23 hours, and the server may have forgotten the idempotency key";
const TOO_LARGE = "the answer doesn't fit the module's memory";
const PAUSE_MS = 60_000;
/** The number of failures of a step after which its timer's backoff has added up to about an hour. */
const FAILURES_MAX = 6;

/** @type {(execution: Execution, input: unknown, options?: RequestOptions) => Promise<Response>} */
export function fetch(execution, input, options) {
  const { promise, resolve, reject } = Promise.withResolvers();
  const fail = (/** @type {unknown} */ error) => {
    // A library may turn the error into a result, so the log gets it too.
    native.log(`fetch() has failed: ${Object(error).message}`);
    reject(error);
  };
  try {
    if (options && !execution.replaying) checkSpelling(execution, options);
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
  /** @type {(call: string, earlierKey?: string) => string} */
  const send = (call, earlierKey) => {
    const sent = Object.fromEntries([...headers].filter((header) => !OWN_HEADERS.includes(header[0])));
    return native.fetch({ ...completeRequest({ ...settings, url, method, headers: sent, body }), earlierKey }, call);
  };
  const isRead = method === "GET" || method === "HEAD";
  const isIdempotent = key || isRead || method === "PUT" || method === "DELETE";
  const mayRepeat = key && settings.timeoutMs === undefined;
  // A library's own attempts share the time of the first.
  const firstSent = (key && execution.doubts.get(key)) || Date.now();
  if (Date.now() - firstSent >= DOUBT_MAX_MS) throw Object.assign(new TypeError(TOO_LATE), { mayHaveArrived: true });

  /** @type {import("./execution.js").Wait} */
  const wait = {
    label: `${method} ${url.split("?", 1)[0]}`,
    kind: isRead ? "read" : "write",
    hadEffect: isRead ? undefined : hadEffect,
    take({ failures, result, ...timer }) {
      /** @type {Received | undefined} */
      const received = result ? JSON.parse(result) : timer.answer;
      const isRepeated = (received ?? timer).isRepeated === true;
      // The timer of a pause has no answer.
      const hasPaused = isRepeated && !received;
      const answer = received?.answer ?? {
        error: hasPaused ? TOO_LATE : TOO_LARGE,
        mayHaveArrived: true,
        headers: "",
        body: "",
      };
      answer.mayHaveArrived ||= isRepeated;
      const [stored, call] = [execution.run.waits[id], wakeCall(execution.run, id, isRepeated || undefined)];
      const isTooLate = Date.now() - (stored.resentMs ?? firstSent) >= DOUBT_MAX_MS;
      if (mayRepeat && !isTooLate && leavesDoubt(answer, isRepeated)) {
        if (hasPaused && hasChanged) throw execution.fail(`"${wait.label}" must be sent again, but has changed`);
        stored.timer = hasPaused ? send(call) : native.after(PAUSE_MS, wakeCall(execution.run, id, true));
        return undefined;
      }
      // Each copy waits for one more failure than the last. So the pause doubles, and the run is listed as failing.
      const isDue = failures >= Math.min((stored.resent ?? 0) + 1, FAILURES_MAX);
      const isSafe = isRepeated ? isIdempotent && !hasChanged && !isTooLate : isIdempotent || isTurnedAway(answer);
      if (!isDue || !isSafe || !isHarmlessFailure(answer, isRead) || !execution.stopping.resendsRequests)
        return { value: answer };
      execution.warn(`sends ${wait.label} again, as its step has failed after ${answer.status ?? answer.error}`);
      stored.resent = (stored.resent ?? 0) + 1;
      if (!isRepeated) stored.resentMs = Date.now();
      if (!isRead && !key) stored.key ??= received?.key ?? undefined;
      stored.timer = send(call, stored.key);
      return undefined;
    },
    /** @param {Answer} answer */
    end(answer) {
      const { status, error, mayHaveArrived, headers, body } = answer;
      if (isWithdrawn(answer)) return execution.stopping.onWithdrawn();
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
