import assert from "node:assert/strict";
import { beforeEach, mock, test } from "node:test";

import { fetchPatiently } from "../src/net/fetch";

beforeEach(() => {
  mock.timers.reset();
  mock.timers.enable({ apis: ["setInterval", "Date"] });
});

/** Lets nodes answer with these parts. Each arrives when `next` is called. */
function answerInParts(parts: number) {
  let body: ReadableStreamDefaultController<Uint8Array>;
  mock.method(globalThis, "fetch", async (_: unknown, { signal }: RequestInit) => {
    const stream = new ReadableStream<Uint8Array>({ start: (controller) => void (body = controller) });
    signal!.addEventListener("abort", () => body.error(signal!.reason));
    return new Response(stream);
  });
  return () => (body.enqueue(new Uint8Array(1)), --parts === 0 && body.close());
}

/** Lets time pass, and then everything that has waited for it. */
async function pass(ms: number) {
  mock.timers.tick(ms);
  await new Promise(setImmediate);
}

test("slow transfer is finished", async () => {
  const next = answerInParts(20);
  const answer = (await fetchPatiently("http://n1/")).arrayBuffer();
  for (let part = 0; part < 20; part += 1) {
    await pass(5_000);
    next();
    await new Promise(setImmediate);
  }
  assert.equal((await answer).byteLength, 20);
});

test("silent node is given up", async () => {
  const next = answerInParts(20);
  const answer = (await fetchPatiently("http://n1/")).arrayBuffer();
  next();
  const failed = assert.rejects(answer, /no answer/);
  await pass(9_000);
  await failed;
});

test("large upload gets more time", async () => {
  const send = (bytes: number) => {
    mock.method(globalThis, "fetch", (_: unknown, { signal }: RequestInit) =>
      new Promise((_, fail) => signal!.addEventListener("abort", () => fail(signal!.reason))));
    let isGivenUp = false;
    fetchPatiently("http://n1/", { method: "POST", body: new Uint8Array(bytes) }).catch(() => (isGivenUp = true));
    return () => isGivenUp;
  };
  const [small, large] = [send(100), send(100_000)];
  await pass(20_000);
  assert.deepEqual([small(), large()], [true, false]);
});

test("silent node gets longer until any node responds", async () => {
  const isTaken = async (node: string, afterMs: number) => {
    let respond = () => {};
    mock.method(globalThis, "fetch", (_: unknown, { signal }: RequestInit) =>
      new Promise((resolve, fail) => {
        respond = () => resolve(new Response(""));
        signal!.addEventListener("abort", () => fail(signal!.reason));
      }));
    const taken = fetchPatiently(`http://${node}/Subscribe`).then((response) => response.text()).then(() => true, () => false);
    await pass(afterMs);
    respond();
    return taken;
  };
  assert.deepEqual([await isTaken("n1", 12_000), await isTaken("n2", 12_000)], [false, false]);
  assert.deepEqual([await isTaken("n1", 12_000), await isTaken("n2", 12_000)], [true, false]);
});

test("refusal is told in the node's words", async () => {
  const answer = (status: number, body: string, type: string) =>
    mock.method(globalThis, "fetch", async () => new Response(body, { status, headers: { "content-type": type } }));
  answer(403, "pages of x may not call\n", "text/plain; charset=utf-8");
  await assert.rejects(fetchPatiently("http://n1/"), /permission_denied\] pages of x may not call$/);
  answer(502, "<html>", "text/html");
  await assert.rejects(fetchPatiently("http://n1/"), /unavailable\] HTTP 502/);
});
