/**
 * Sends a request to a node, and waits for the response as long as the node shows signs of life.
 *
 * The time limit is for the silence, not for the whole exchange, because a slow line needs minutes for a large request
 * or response. While a node executes a call, it sends a space each second.
 */

import { parse } from "./json.js";

/** How long a node may be silent, before the next one is tried. */
export const SILENCE_MS = 3_000;
/** How long a silent request may stay open. No node works longer on a call. */
const KEPT_MS = 60_000;
/** The slowest upload that isn't taken for a dead line: 160 kbit/s. Matters only where no progress is reported. */
export const UPLOAD_BYTES_PER_MS = 20;
/** Size from which a browser reports the progress of an upload. Smaller requests leave the browser at once. */
const REPORTED_UPLOAD_MIN = 16_384;
/** The longest pause that a node or proxy can ask for. */
const RETRY_AFTER_MAX_MS = 60_000;

/** Total size of the requests that are being sent, and whose response hasn't begun. They share the line. */
let uploadingBytes = 0;

/**
 * A response. `answer` is its JSON object, or undefined if it isn't one. `position` is the log position that it
 * reflects. `why` describes a response without an answer. `retryAfterMs` is how long a refusal asks to wait, or 0.
 * @typedef {{ status: number, position: string, answer: any, why: string, retryAfterMs: number }} Response
 */

/**
 * Sends a `POST` request. After `end`, a node that only says that it is still executing the call counts as silent.
 * If the node is silent, the request fails, unless `onSilence` returns true. `onLife` reports each sign of life.
 * @param {string} url
 * @param {{ headers: Record<string, string>, body: string, credentials: RequestCredentials }} request
 * @param {{ silenceMs: number, end: number, signal?: AbortSignal, onSilence: () => boolean, onLife: () => void }} options
 * @returns {Promise<Response>}
 */
export async function exchange(url, request, { silenceMs, end, signal, onSilence, onLife }) {
  signal?.throwIfAborted();
  const abort = new AbortController();
  const cancel = () => abort.abort(signal?.reason);
  signal?.addEventListener("abort", cancel);
  const canReport = typeof XMLHttpRequest !== "undefined" && request.body.length >= REPORTED_UPLOAD_MIN;
  let [timer, ownBytes] = [/** @type {ReturnType<typeof setTimeout> | undefined} */ (undefined), 0];
  /** Restarts the timer after a sign of life. `sentBytes` is the size of the request if the node may still receive it. */
  const waitOn = (/** @type {number} */ sentBytes) => {
    uploadingBytes += sentBytes - ownBytes;
    ownBytes = sentBytes;
    clearTimeout(timer);
    onLife();
    const fail = () => abort.abort(new DOMException("the node doesn't answer", "TimeoutError"));
    const silence = () => {
      [uploadingBytes, ownBytes] = [uploadingBytes - ownBytes, 0];
      if (onSilence()) timer = setTimeout(fail, KEPT_MS);
      else fail();
    };
    timer = setTimeout(silence, silenceMs + uploadingBytes / UPLOAD_BYTES_PER_MS);
  };
  const onSent = () => waitOn(request.body.length);
  const onReceived = (/** @type {string} */ text) => (text.trim() || Date.now() < end) && waitOn(0);
  waitOn(canReport ? 0 : request.body.length);
  try {
    const send = canReport ? sendWithProgress : sendByFetch;
    const { text, retryAfter, ...head } = await send(url, { method: "POST", ...request, signal: abort.signal }, onReceived, onSent);
    const response = { ...head, ...read(text, head.status) };
    // A refusal after spaces has no header for the pause.
    const seconds = head.status === 200 && response.status === 429 ? 1 : Number(retryAfter) || 0;
    return { ...response, retryAfterMs: Math.min(seconds * 1_000, RETRY_AFTER_MAX_MS) };
  } finally {
    clearTimeout(timer);
    uploadingBytes -= ownBytes;
    signal?.removeEventListener("abort", cancel);
  }
}

/**
 * Reads a response. A node that was still executing the call after a second had to begin the response before it knew
 * the status, so the status and the log position are in the JSON object.
 */
function read(/** @type {string} */ text, /** @type {number} */ status) {
  const object = answerOf(text);
  // If a node dies during its response, proxies that speak HTTP/1.0 to the node end the response as if it were complete.
  if (!object && status === 200 && /^\s*($|\{)/.test(text)) throw new TypeError("the response is incomplete");
  if (!object) return { answer: undefined, why: `status ${status}: ${firstLine(text)}` };
  const { status: late, position, ...answer } = object;
  return { answer, why: answer.failed?.message ?? text, ...(late && { status: late, position: position ?? "" }) };
}

/** Parses a node's answer. Returns undefined for other texts, such as the error page of a proxy. */
export function answerOf(/** @type {string} */ text) {
  try {
    const answer = parse(text);
    return answer instanceof Object ? answer : undefined;
  } catch {
    return undefined;
  }
}

/** Returns the first line that a person would read in a page or text. */
export function firstLine(/** @type {string} */ text) {
  const visible = text.replace(/<(script|style)\b[^]*?<\/\1>|<!--[^]*?-->|<[^>]*>/gi, "\n");
  return visible.split("\n").map((line) => line.trim()).find((line) => line) ?? "";
}

/** Yields the text of a response as it arrives. */
export async function* textParts(/** @type {globalThis.Response} */ response) {
  const [reader, decoder] = [response.body?.getReader(), new TextDecoder()];
  while (reader) {
    const { done, value } = await reader.read();
    if (done) return;
    yield decoder.decode(value, { stream: true });
  }
}

/** @param {string} url @param {RequestInit} request @param {(text: string) => void} onReceived */
async function sendByFetch(url, request, onReceived) {
  const response = await fetch(url, request);
  let text = "";
  for await (const part of textParts(response)) {
    text += part;
    onReceived(part);
  }
  const { status, headers } = response;
  return { status, position: headers.get("log-position") ?? "", retryAfter: headers.get("retry-after"), text };
}

/**
 * Sends a request by `XMLHttpRequest`, because `fetch` doesn't report the progress of uploads.
 * @param {string} url @param {any} request @param {(text: string) => void} onReceived @param {() => void} onSent
 * @returns {Promise<{ status: number, position: string, retryAfter: string | null, text: string }>}
 */
function sendWithProgress(url, { method, headers, body, credentials, signal }, onReceived, onSent) {
  return new Promise((resolve, reject) => {
    const xhr = new XMLHttpRequest();
    xhr.open(method, url);
    for (const name in headers) xhr.setRequestHeader(name, headers[name]);
    xhr.withCredentials = credentials === "include";
    xhr.upload.onprogress = onSent;
    let hasAnswer = false;
    xhr.onprogress = () => {
      hasAnswer ||= xhr.responseText.trim() !== "";
      onReceived(hasAnswer ? "{" : " ");
    };
    xhr.onload = () => {
      // Browsers log an error for each header that a page may not read, so only refusals are asked for this one.
      const retryAfter = xhr.status >= 429 ? xhr.getResponseHeader("retry-after") : null;
      resolve({ status: xhr.status, position: xhr.getResponseHeader("log-position") ?? "", retryAfter, text: xhr.responseText });
    };
    xhr.onerror = () => reject(new TypeError("no connection"));
    signal.addEventListener("abort", () => (xhr.abort(), reject(signal.reason)));
    xhr.send(body);
  });
}
