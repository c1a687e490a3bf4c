/** Replaces `fetch` by nodes that a test controls. */

/** Lets everything happen that needs no timer. */
export const settle = () => new Promise((resolve) => setImmediate(resolve));

/**
 * Calls `answer` for each request, with its URL and its parsed body. `answer` returns a response, or undefined for a node
 * that never responds. Returns the list of all requests.
 */
export function answerWith(t, answer) {
  const requests = [];
  t.mock.method(globalThis, "fetch", (url, { body, headers, signal }) => {
    const request = { url, body: JSON.parse(body), headers, signal };
    requests.push(request);
    return new Promise((resolve, reject) => {
      const response = answer(request);
      signal.addEventListener("abort", () => {
        reject(signal.reason);
        response?.break?.(signal.reason);
      });
      if (response) resolve(response);
    });
  });
  return requests;
}

/** A response that a test sends part by part. */
export function openResponse() {
  let controller;
  const body = new ReadableStream({ start: (created) => void (controller = created) });
  const send = async (text) => {
    controller.enqueue(new TextEncoder().encode(text));
    await settle();
  };
  const response = Object.assign(new Response(body, { headers: { "content-type": "text/event-stream" } }), { break: (reason) => controller.error(reason) });
  return { response, send, end: () => controller.close() };
}

/** Server-sent event of a node. */
export const event = (kind, data, position = "") =>
  `${position && `id: ${position}\n`}${kind && `event: ${kind}\n`}data: ${JSON.stringify(data)}\n\n`;
