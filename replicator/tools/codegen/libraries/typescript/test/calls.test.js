import assert from "node:assert/strict";
import { test } from "node:test";

import { AlreadyExecuted, Cluster, Refused, Unanswered } from "../replicator.js";
import { answerWith, openResponse, settle } from "./nodes.js";

const cluster = new Cluster("n1,n2");

test("call that takes long is not sent again while the node sends heartbeats", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  const { response, send, end } = openResponse();
  const requests = answerWith(t, () => response);
  let position;
  const answer = cluster.call("pay", {}, { onPosition: (at) => (position = at) });
  await settle();
  for (let second = 0; second < 10; second += 1) {
    t.mock.timers.tick(1_000);
    await send(" ");
  }
  await send('{"status":200,"position":"7/12/0","ok":5}');
  end();
  assert.equal(await answer, 5);
  assert.equal(position, "7/12/0");
  assert.equal(requests.length, 1);
});

test("call whose key was used already has an error of its own", async (t) => {
  const answers = ["a call with this idempotency key was executed already: yours before a logout", "which method?"];
  answerWith(t, () => Response.json({ invalid: answers.shift() }, { status: 409 }));
  await assert.rejects(cluster.call("pay", {}), AlreadyExecuted);
  await assert.rejects(cluster.call("pay", {}), { name: "Error" });
});

test("late answer has the status that is in it", async (t) => {
  const answers = ['  {"status":503,"failed":{"message":"no primary"}}', '  {"status":409,"error":"taken"}'];
  const requests = answerWith(t, () => new Response(answers.shift()));
  await assert.rejects(cluster.call("book", {}), new Refused("taken"));
  const [first, second] = requests;
  assert.notEqual(first.url, second.url);
  assert.equal(first.headers["idempotency-key"], second.headers["idempotency-key"]);
});

test("call is sent again if a proxy completes the response of a node that has died", async (t) => {
  const answers = ["   ", ' {"status":200,"ok":[1,', '{"ok":7}'];
  const requests = answerWith(t, () => new Response(answers.shift()));
  assert.equal(await cluster.call("pay", {}), 7);
  assert.equal(new Set(requests.map(({ headers }) => headers["idempotency-key"])).size, 1);
});

test("automatic key is not sent after two minutes, unlike that of a call with a long deadline", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  const requests = answerWith(t, () => new Response("{}", { status: requests.length < 3 ? 503 : 400 }));
  const [brief, long] = [{}, { deadline: 600_000 }].map((options) => cluster.call("pay", {}, options).catch((error) => error));
  await settle();
  t.mock.timers.tick(121_000);
  const [error] = [await brief, await long];
  assert.ok(error instanceof Unanswered);
  await assert.rejects(cluster.call("pay", {}, { key: error.key }), /only two minutes/);
  assert.deepEqual(requests.map(({ headers }) => headers["idempotency-key"].startsWith("$auto:")), [true, false, false]);
});

test("silent node is left after 3 seconds, and one with a large request later", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  for (const [bytes, silenceMs] of [[10, 3_050], [600_000, 33_050]]) {
    let isFirst = true;
    const requests = answerWith(t, () => (isFirst ? void (isFirst = false) : new Response('{"ok":1}')));
    const answer = cluster.call("import", { text: "x".repeat(bytes) });
    await settle();
    t.mock.timers.tick(silenceMs - 100);
    await settle();
    assert.equal(requests.length, 1);
    t.mock.timers.tick(100);
    await settle();
    t.mock.timers.tick(50);
    assert.equal(await answer, 1);
    assert.equal(requests.length, 2);
    t.mock.restoreAll();
  }
});

test("answer of a silent node counts, and one silent attempt for each node stays open", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  const { response, send, end } = openResponse();
  const requests = answerWith(t, () => (requests.length === 1 ? response : undefined));
  const pass = async (seconds, text) => {
    for (let second = 0; second < seconds; second += 1) {
      await (text ? send(text) : settle());
      t.mock.timers.tick(1_000);
    }
  };
  const closed = () => requests.map(({ signal }) => signal.aborted);
  const answer = cluster.call("pay", {}, { deadline: 60_000 });
  await pass(20);
  assert.deepEqual(closed(), [false, false, true, false]);
  await pass(20, " ");
  await send('{"ok":5}');
  end();
  assert.equal(await answer, 5);
  assert.deepEqual(closed(), [false, true, true, true], "no copy is sent while the first node sends");
});

test("refused call waits as long as the node asks, unless it is cancelled", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  const busy = () => new Response('{"failed":{"message":"overloaded"}}', { status: 429, headers: { "retry-after": "2" } });
  const answers = [busy(), new Response('{"ok":1}'), busy()];
  const requests = answerWith(t, () => answers.shift());
  const answer = cluster.call("pay", {});
  await settle();
  t.mock.timers.tick(1_990);
  await settle();
  assert.equal(requests.length, 1);
  t.mock.timers.tick(1_010);
  assert.equal(await answer, 1);
  const abort = new AbortController();
  const cancelled = cluster.call("pay", {}, { signal: abort.signal });
  await settle();
  abort.abort(new Error("enough"));
  await assert.rejects(cancelled, new Error("enough"));
});

test("answer of a proxy shows its status and its first line", async (t) => {
  const page = "<html>\r\n<head><style>\nb {}\n</style><title>413 Request Entity Too Large</title></head>\r\n<body>…";
  answerWith(t, () => new Response(page, { status: 413 }));
  await assert.rejects(cluster.call("import", {}), new Error("status 413: 413 Request Entity Too Large"));
});
