import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { runInNewContext } from "node:vm";

const source = readFileSync(new URL("../worker.js", import.meta.url), "utf8");

/** Starts the service worker of the page at `https://n1/`. `answer` gets the URL and the options of each `fetch`. */
function startWorker(answer, nodes = ["https://n1", "https://n2"]) {
  const [listeners, worker, timers] = [{}, { hasEnded: false }, []];
  runInNewContext(source, {
    nodes,
    location: new URL("https://n1/"),
    registration: { scope: "https://n1/", unregister: () => (worker.hasEnded = true) },
    addEventListener: (kind, listener) => (listeners[kind] = listener),
    fetch: async (request, options) => answer(request.url ?? request, options),
    setTimeout: (expire) => timers.push(expire),
    Response,
  });
  worker.open = (path, mode = "navigate") => {
    const request = { method: "GET", url: `https://n1/${path}`, headers: new Headers(), mode, signal: {} };
    return new Promise((resolve) => listeners.fetch({ request, respondWith: resolve }));
  };
  /** Lets all timeouts expire that are running once the worker has nothing else to do. */
  worker.timeOut = async () => {
    await setImmediate();
    for (const expire of timers.splice(0)) expire();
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

const never = new Promise(() => {});

test("a node that is cut off shows its own page if the others are frozen", async () => {
  const worker = startWorker((url) => (url.startsWith("https://n1") ? html(503) : never));
  const opened = worker.open("");
  await worker.timeOut();
  assert.equal((await opened).status, 503);
});

test("a page comes from a third node if the one that served it last is frozen", async () => {
  let frozen = "https://n3";
  const answer = (url) => (url.startsWith(frozen) ? never : html(url.startsWith("https://n1") ? 503 : 200, { "server-timing": "page;" }));
  const worker = startWorker(answer, ["https://n1", "https://n2", "https://n3"]);
  assert.equal((await worker.open("")).status, 200);
  frozen = "https://n2";
  const opened = worker.open("");
  await worker.timeOut();
  assert.equal((await opened).status, 200);
});
