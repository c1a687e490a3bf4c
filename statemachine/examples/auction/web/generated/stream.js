/** Reads the event stream of a node, which has the events of all topics and the results of all live queries of a page. */

import { SILENCE_MS, textParts } from "./exchange.js";
import { parse } from "./json.js";

/** How long a stream may be silent. Nodes send a heartbeat every 3 seconds. */
const HEARTBEAT_TIMEOUT_MS = 8_000;

/** A node refuses to open a stream. `text` is its response. */
export class StreamRefused extends Error {
  constructor(/** @type {number} */ status, /** @type {string} */ text) {
    super(text);
    this.status = status;
  }
}

/**
 * Opens a stream, and yields its messages until it breaks. The first one is empty, and says that the stream is open.
 * `patienceMs` is added to the time that the node may take for the response.
 * @param {string} url @param {RequestInit} request @param {AbortController} abort @param {number} patienceMs
 * @returns {AsyncGenerator<{ position: string, kind: string, data: any }>}
 */
export async function* readStream(url, request, abort, patienceMs) {
  let timer = setTimeout(() => abort.abort(), SILENCE_MS + patienceMs);
  try {
    const response = await fetch(url, { ...request, signal: abort.signal, cache: "no-store" });
    if (!response.ok) throw new StreamRefused(response.status, await response.text());
    const isStream = response.headers.get("content-type")?.startsWith("text/event-stream");
    if (!isStream) throw new Error("not from a node, but for example the login page of a wireless network");
    yield message("");
    let rest = "";
    for await (const text of textParts(response)) {
      clearTimeout(timer);
      timer = setTimeout(() => abort.abort(), HEARTBEAT_TIMEOUT_MS);
      const parts = (rest + text).split("\n\n");
      rest = parts.pop() ?? "";
      for (const part of parts) yield message(part);
    }
  } finally {
    clearTimeout(timer);
    abort.abort();
  }
}

/** Parses a server-sent event. `position` is empty if the event has no log position. */
function message(/** @type {string} */ text) {
  const lines = text.split("\n");
  const field = (/** @type {string} */ name) => lines.filter((line) => line.startsWith(name)).map((line) => line.slice(name.length));
  const data = field("data: ").join("\n");
  return { position: field("id: ")[0] ?? "", kind: field("event: ")[0] ?? "", data: data ? parse(data) : null };
}
