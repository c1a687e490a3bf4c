// A `fetch` for slow lines: it limits how long a node is silent, and not how long a transfer takes.

import { Code, ConnectError } from "@connectrpc/connect";

/** Timeout for a silent node. Nodes send something on each stream every 3 s. */
const SILENCE_MS = 8_000;
/** Time for connecting and for the way there and back. A call gets it on top of its `grpc-timeout`, if that is long. */
const TRAVEL_MS = 2_000;
/** The slowest expected upload. Browsers don't report how much of a request they have sent. */
const UPLOAD_BYTES_PER_MS = 4;
const CHECK_MS = 500;
/** HTTP statuses for which another attempt is useless: the node doesn't admit this page. */
const REFUSALS = [401, 403, 421];

/** URLs that were silent, while no node has responded to their method since. The line may be slow, so they get longer. */
const silentUrls = new Set<string>();
const methodOf = (url: string) => url.slice(url.lastIndexOf("/"));

export const fetchPatiently: typeof fetch = async (input, init = {}) => {
  init.signal?.throwIfAborted();
  const abort = new AbortController();
  const stop = (reason: unknown) => (clearInterval(timer), abort.abort(reason));
  const uploadMs = ((init.body as Uint8Array | undefined)?.byteLength ?? 0) / UPLOAD_BYTES_PER_MS;
  const answerMs = parseInt(new Headers(init.headers).get("grpc-timeout") ?? "0");
  const url = String(input);
  const extraMs = silentUrls.has(url) ? SILENCE_MS : 0;
  let deadline = Date.now() + Math.max(SILENCE_MS, answerMs + TRAVEL_MS) + uploadMs + extraMs;
  // Compares times of day, because timers stand still while a phone sleeps.
  const timer = setInterval(() => Date.now() > deadline && stop(new ConnectError("no answer", Code.Unavailable)), CHECK_MS);
  init.signal?.addEventListener("abort", () => stop(init.signal!.reason));
  try {
    const response = await fetch(input, { ...init, signal: abort.signal });
    if (!response.ok) throw await errorOf(response);
    for (const silent of silentUrls) if (methodOf(silent) === methodOf(url)) silentUrls.delete(silent);
    const reader = response.body!.getReader();
    const watched = new ReadableStream<Uint8Array>({
      async pull(controller) {
        const { done, value } = await reader.read();
        deadline = Date.now() + SILENCE_MS;
        if (!done) return controller.enqueue(value);
        clearInterval(timer);
        controller.close();
      },
      cancel: stop,
    });
    return new Response(watched, response);
  } catch (error) {
    clearInterval(timer);
    if (Date.now() > deadline) silentUrls.add(url);
    throw error;
  }
};

/** Returns the error for a response that isn't from gRPC. Nodes explain it in a line of text, and proxies by a page. */
async function errorOf(response: Response) {
  const isText = response.headers.get("content-type")?.startsWith("text/plain");
  const [line] = isText ? (await response.text()).split("\n") : [];
  const code = REFUSALS.includes(response.status) ? Code.PermissionDenied : Code.Unavailable;
  return new ConnectError(line || `HTTP ${response.status}`, code);
}
