// Adds and buys notes with idempotency keys, until standard input ends. Repeats each request at the next node until it
// gets a response below 500. Then checks that each note exists once, and that no credit is overdrawn. The arguments are
// the program `replicator` and the nodes' addresses.

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { setTimeout } from "node:timers/promises";

import { commandLine, join, send } from "./client.mjs";

const BUYERS = 64;
/** The number of customers that one statement adds. */
const BATCH = 100;

const [program, ...addresses] = process.argv.slice(2);
const [urls, run] = [addresses.map((address) => `http://${address}`), commandLine(program, addresses)];
const user = await join(urls[0], "eve");
let isDone = false;
process.stdin.resume().on("end", () => (isDone = true));

async function repeat(turn, ...request) {
  for (let retries = 0; ; retries++) {
    const response = await send(urls[turn++ % urls.length], ...request).catch(() => ({ status: 503 }));
    if (response.status < 500) return { ...response, retries };
    await setTimeout(20);
  }
}
const post = (turn, path, headers, text) =>
  repeat(turn, "POST", path, { json: { text }, headers: { ...headers, "idempotency-key": text } });
const notesOf = async (headers) => JSON.parse((await repeat(0, "GET", "/api/notes", { headers })).text);

const [added, retries] = [[], { notes: 0, purchases: 0 }];
let count = 0;
async function addNotes() {
  while (!isDone) {
    const text = `${count++}`;
    const response = await post(count, "/api/notes", user, text);
    assert.equal(response.status, 201, response.text);
    added.push([JSON.parse(response.text).id, text]);
    retries.notes += response.retries;
  }
}

/** Adds users with the ids from `first`. A user's id is also its token. */
async function addCustomers(first, length, credit) {
  const ids = Array.from({ length }, (_, offset) => first + offset);
  const users = ids.map((id) => `(${id}, ${id}, '', ${credit})`);
  const tokens = ids.map((id) => `('${hash("sha256", `token:${id}`, "base64url")}', ${id})`);
  await run("sql", "--write", `insert into user values ${users}; insert into token values ${tokens}`);
}

/** Lets all buyers spend the `credit` of `customer` at once, at all nodes. Returns their number of retries. */
async function buy(customer, credit) {
  const headers = { authorization: `Bearer ${customer}` };
  const purchases = Array.from({ length: BUYERS }, (_, at) => post(at, "/api/buy", headers, `${at}`));
  const responses = await Promise.all(purchases);
  const [bought, expected] = [await notesOf(headers), Math.min(credit, BUYERS)];
  assert.deepEqual([bought.length, new Set(bought).size], [expected, expected], `${customer} has bought ${bought}`);
  for (const [at, { status, text, retries }] of responses.entries()) {
    // A retry passes the handler's check again, and its own purchase may have been the last. 409 tells it so.
    const allowed = !bought.includes(`${at}`) ? [402] : retries > 0 ? [201, 409] : [201];
    assert.ok(allowed.includes(status), `buyer ${at} of ${customer}, after ${retries} retries: ${status} ${text}`);
  }
  return responses.reduce((sum, { retries }) => sum + retries, 0);
}

async function buyInRounds() {
  for (let customer = BATCH; !isDone; customer++) {
    if (customer % BATCH === 0) await addCustomers(customer, BATCH, 5);
    retries.purchases += await buy(customer, 5);
  }
}

await addCustomers(2, 1, 1_000);
assert.equal(await buy(2, 1_000), 0, "buyers have failed at healthy nodes");
console.log("ready");
await Promise.all([buyInRounds(), ...Array.from({ length: 6 }, addNotes)]);

const { rows } = JSON.parse(await run("sql", "select min(credit) from user"));
assert.deepEqual(rows, [[0]]);
assert.deepEqual(
  await notesOf(user),
  added.sort(([a], [b]) => a - b).map(([, text]) => text),
);
assert.equal(new Set(added.map(([id]) => id)).size, count);
assert.ok(retries.notes > 0 && retries.purchases > 0, `no failure has met a request: ${JSON.stringify(retries)}`);
