// Adds notes with idempotency keys at the nodes that are the arguments, until standard input ends. Repeats each request
// at the next node until it succeeds. Then checks that each note exists once.

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";

import { join, send } from "./client.mjs";

const urls = process.argv.slice(2).map((address) => `http://${address}`);
const user = await join(urls[0], "eve");
let [isDone, count, retries] = [false, 0, 0];
process.stdin.resume().on("end", () => (isDone = true));
console.log("ready");

async function repeat(turn, ...request) {
  for (; ; retries++) {
    const response = await send(urls[turn++ % urls.length], ...request).catch(() => ({ status: 503 }));
    if (response.status < 500) return response;
    await setTimeout(20);
  }
}

const ids = [];
async function addNotes() {
  while (!isDone) {
    const text = `${count++}`;
    const headers = { ...user, "idempotency-key": text };
    const added = await repeat(count, "POST", "/api/notes", { json: { text }, headers });
    assert.equal(added.status, 201, added.text);
    ids[JSON.parse(added.text).id - 1] = text;
  }
}
await Promise.all(Array.from({ length: 6 }, addNotes));
assert.deepEqual(JSON.parse((await repeat(0, "GET", "/api/notes", { headers: user })).text), ids);
assert.ok(ids.length === count && retries > 0, `${ids.length} notes for ${count} keys, after ${retries} retries`);
