import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster } from "../replicator.js";
import { answerWith, event, openResponse, settle } from "./nodes.js";

const REFUSED = { failed: { message: 'ann may not follow the topic "private"' } };
const EXPIRED = { failed: { message: "gone", reason: "CURSOR_EXPIRED" } };

/** Starts a live query and two subscriptions, and returns what they get. */
async function watch(t) {
  const cluster = new Cluster("n1");
  const got = { results: [], errors: [], public: [], private: [] };
  const stop = cluster.watch("get", {}, (result) => got.results.push(result), (error) => got.errors.push(error.message));
  const subscribe = async (topic) => {
    const events = await cluster.subscribe(topic);
    t.after(() => events.return());
    for await (const { event } of events) got[topic].push(event);
  };
  for (const topic of ["public", "private"]) subscribe(topic).catch((error) => got[topic].push(error.message));
  t.after(stop);
  await settle();
  return got;
}

test("refused topic ends alone", async (t) => {
  const { response, send } = openResponse();
  const requests = answerWith(t, () => response);
  const got = await watch(t);
  assert.deepEqual(requests[0].body.positions, { public: "", private: "" });
  await send(event("refused", { topic: "private", status: 403, answer: REFUSED }));
  await send(event("topic", { topic: "public", event: 1 }, "7/5/0"));
  await send(event("result", { query: 0, tag: "a", id: "7/5/0", answer: { ok: 2 } }));
  assert.deepEqual(got, { results: [2], errors: [], public: [1], private: [REFUSED.failed.message] });
  assert.equal(requests.length, 1);
});

test("refusal by a proxy shows its status and its text", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  answerWith(t, () => new Response('{"message":"Forbidden"}', { status: 403 }));
  assert.deepEqual((await watch(t)).errors, ['status 403: {"message":"Forbidden"}']);
});

test("page from a proxy is no stream, and the client tries again less and less often", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(Math, "random", () => 0.5);
  const requests = answerWith(t, () => new Response("<title>Log in to the wireless network</title>"));
  await watch(t);
  for (const delay of [50, 100, 200, 400]) {
    const { length } = requests;
    t.mock.timers.tick(delay - 1);
    await settle();
    assert.equal(requests.length, length);
    t.mock.timers.tick(1);
    await settle();
    assert.equal(requests.length, length + 1);
  }
});

test("topic whose oldest events are gone continues for those who have seen newer ones", async (t) => {
  const streams = [openResponse(), openResponse()];
  let opened = 0;
  const requests = answerWith(t, () => streams[opened++].response);
  const cluster = new Cluster("n1");
  const [old, current] = await Promise.all(["7/5/0", "7/9/0"].map((after) => cluster.subscribe("news", after)));
  t.after(() => current.return());
  await settle();
  assert.deepEqual(requests[0].body.positions, { news: "7/5/0" });
  await streams[0].send(event("refused", { topic: "news", status: 400, answer: EXPIRED }));
  await assert.rejects(old.next(), /load the state again/);
  await settle();
  assert.deepEqual(requests[1].body.positions, { news: "7/9/0" });
  await streams[1].send(event("topic", { topic: "news", event: 2 }, "7/10/0"));
  assert.deepEqual(await current.next(), { done: false, value: { event: 2, id: "7/10/0" } });
});

test("live query survives the refusal of its login, and gets the error once", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const { response, send } = openResponse();
  let refusals = 3;
  const requests = answerWith(t, () => (refusals-- > 0 ? new Response('{"invalid":"log in"}', { status: 401 }) : response));
  const got = await watch(t);
  for (let round = 0; round < 3; round += 1) {
    await settle();
    t.mock.timers.tick(1_000);
    await settle();
  }
  await send(event("result", { query: 0, tag: "a", id: "7/5/0", answer: { ok: 2 } }));
  assert.equal(requests.length, 4);
  assert.deepEqual(got, { results: [2], errors: ["log in"], public: ["log in"], private: ["log in"] });
});
