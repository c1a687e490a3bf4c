import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { runInNewContext } from "node:vm";

const source = readFileSync(new URL("../worker.js", import.meta.url), "utf8");

/** Starts the service worker of the page at `https://n1/`. `answer` gets the URL and the options of each `fetch`. */
function startWorker(answer) {
  const [listeners, worker] = [{}, { hasEnded: false }];
  runInNewContext(source, {
    nodes: ["https://n1", "https://n2"],
    location: new URL("https://n1/"),
    registration: { scope: "https://n1/", unregister: () => (worker.hasEnded = true) },
    addEventListener: (kind, listener) => (listeners[kind] = listener),
    fetch: async (request, options) => answer(request.url ?? request, options),
    setTimeout: () => {},
    Response,
  });
  worker.open = (path, mode = "navigate") => {
    const request = { method: "GET", url: `https://n1/${path}`, headers: new Headers(), mode, signal: {} };
    return new Promise((resolve) => listeners.fetch({ request, respondWith: resolve }));
  };
  return worker;
}

const html = (status, headers = {}) => new Response("<p>", { status, headers: { "content-type": "text/html", ...headers } });

test("worker stays while its node is starting, and ends when the address has another page", async () => {
  const responses = [html(200, { "server-timing": 'page;desc="1f"' }), html(503), html(200)];
  const worker = startWorker((url) => (url.startsWith("https://n1") ? responses.shift() : html(503)));
  for (const [status, hasEnded] of [[200, false], [503, false], [200, true]]) {
    assert.equal((await worker.open("")).status, status);
    assert.equal(worker.hasEnded, hasEnded);
  }
});

test("each route of a page opens at another node", async () => {
  const worker = startWorker((url, options) => {
    if (url.startsWith("https://n1")) throw new TypeError("no connection");
    return options.headers.accept === "text/html" ? html(200, { "server-timing": "page;" }) : new Response("", { status: 404 });
  });
  assert.equal((await worker.open("people/ann.smith")).status, 200);
});

test("files and pages of a node that is cut off come from another one", async () => {
  const worker = startWorker((url) =>
    url.startsWith("https://n1") ? html(503) : html(200, { "server-timing": "page;" }),
  );
  assert.equal((await worker.open("part.html", "cors")).status, 200);
  assert.equal((await worker.open("")).status, 200);
});
