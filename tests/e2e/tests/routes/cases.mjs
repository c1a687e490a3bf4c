// Uses the notes API. The arguments are the node's address, the program `replicator`, and "hono" or "rust". Prints the
// secrets that it has sent, one a line.

import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { setTimeout } from "node:timers/promises";

import { sign } from "hono/jwt";

import { commandLine, send } from "./client.mjs";

/** The default of `--request-bytes`. */
const REQUEST_BYTES = 1 << 20;
const QUICK_MS = 5_000;

const [address, program, language] = process.argv.slice(2);
const [url, run] = [`http://${address}`, commandLine(program, [address])];
const logged = async () => JSON.parse(await run("log", "requests", "--limit", "100000")).requests.length;
const rows = async (...words) => JSON.parse(await run("sql", ...words)).rows;
const count = async (text) => (await rows(`select count(*) from note where text = '${text}'`))[0][0];
const tables = () =>
  rows(`select name, credit from user union all select hash, user from token
    union all select text, length(file) from note`);
const secrets = ["correct-horse", "hidden-"];
let token = "unknown";

const bearer = (token) => ({ authorization: `Bearer ${token}` });
const key = (value, more = {}) => ({ "idempotency-key": value, ...more });
const note = (text, headers) => ({ json: { text }, headers });
const atOnce = (length, action) => Promise.all(Array.from({ length }, (_, number) => action(number)));

function ask(line, options = {}) {
  const [method, path] = line.split(" ");
  return send(url, method, `/api${path}`, { ...options, headers: { ...bearer(token), ...options.headers } });
}

async function expect(status, line, options = {}, pattern = /^/) {
  const response = await ask(line, options);
  assert.equal(response.status, status, `${line.slice(0, 80)}: ${response.text.slice(0, 300)}`);
  assert.match(response.text, pattern);
  return response;
}

/** Checks that an error names its `cause`. For a fault, only `replicator logs` has the cause. */
async function expectCause({ text }, cause) {
  const id = /\(fault (\w+)\)/.exec(text)?.[1];
  assert.match(id ? await run("logs", "--fault", id) : text, cause);
}

/** Checks that a request gets a quick error that names its `cause`, and that it changes nothing. */
async function expectRejection(status, line, options, cause) {
  const [before, start] = [await tables(), performance.now()];
  const response = await expect(status, line, options);
  assert.ok(performance.now() - start < QUICK_MS, `${line.slice(0, 80)} has taken ${performance.now() - start} ms`);
  await expectCause(response, cause);
  assert.deepEqual(await tables(), before, line.slice(0, 80));
}

async function logIn(json, headers) {
  const response = await expect(200, "POST /login", { json, headers });
  const { token, jwt } = JSON.parse(response.text);
  // Release 0.8 has stored idempotency keys under this hash, by which a weak token could be guessed.
  secrets.push(hash("sha256", `stand-in_${hash("sha256", `token:${token}`, "base64url")}`, "base64url"));
  secrets.push(token, ...(jwt ? [jwt.split(".")[2]] : []));
  return { token, jwt, cookie: response.headers["set-cookie"][0].split(";")[0] };
}

// A sign-up, with secrets that the handler ignores. Its retry has another salt.
const ann = { name: "ann", password: "correct-horse-ü" };
const signUp = {
  json: { ...ann, again: ann.password, typo: "hidden-hosre", pin: "hidden-4711" },
  headers: key("up", { "x-api-key": "hidden-key" }),
};
await expect(201, "POST /users?reset=hidden-in-url", signUp, /^{"id":1}$/);
await expectRejection(422, "POST /users", signUp, /another request/);
await expectRejection(409, "POST /users", { json: ann }, /^{"error":"the name is taken"}$/);
assert.deepEqual(await rows("select substr(hash, 1, 31) from user"), [["$argon2id$v=19$m=19456,t=2,p=1$"]]);

// A handler that calls no request logs nothing.
let before = await logged();
for (const password of ["short", "password123"])
  await expect(400, "POST /users", { json: { ...ann, password } }, /weak/);
await expect(400, "POST /users", { body: '{"password": "correct-horse-1' }, /body is unexpected/);
await expect(401, "POST /login", { json: { ...ann, password: "correct-horse-u" } });
await expect(401, "POST /login", { json: { name: ann.password, password: ann.name } });
await expect(404, "POST /nothing", note("hidden-nowhere"));
assert.equal(await logged(), before);

// Logins
const login = { ...ann, password: ann.password.normalize("NFD") };
const session = await logIn(login, key("in"));
await expectRejection(409, "POST /login", { json: login, headers: key("in") }, /no password is checked/);
await expect(401, "GET /me");
[[token]] = await rows("select hash from token");
await expect(401, "GET /me");
token = session.token;
const direct = { json: { verb: "GET", path: "/api/me", headers: Object.entries(bearer(token)) } };
assert.match((await send(url, "POST", "/v1/query/$routes", direct)).text, /only nodes .*call routes/);
assert.deepEqual(JSON.parse((await expect(200, "GET /me")).text), { id: 1, token });
const bcrypt = "$2a$06$8xyqy05G09GNW0FDWb9SoehryNTprFGGPSicoVSxxlddyW.FmCoDC";
await rows("--write", `insert into user (name, hash) values ('bob', '${bcrypt}')`);
await expect(401, "POST /login", { json: { name: "bob", password: "hidden-staple-8" } });
const bob = bearer((await logIn({ name: "bob", password: "hidden-staple-9" })).token);

// Reads
const hello = () => expect(200, "GET /hello/a%20b%2Fc?tag=x&tag=y");
const [first, second] = [await hello(), await hello()];
const { id, ...seen } = JSON.parse(first.text);
assert.deepEqual(seen, { name: "a b/c", tags: ["x", "y"], user: "login", address: "127.0.0.1" });
assert.notEqual(id, JSON.parse(second.text).id);
assert.deepEqual(
  first.headers["set-cookie"].map((cookie) => cookie.slice(0, 3)),
  ["a=1", "b=2"],
);

// Idempotency keys
for (const attempt of ["1", "2"]) {
  const tea = note("tea", key("17", { "x-attempt": attempt, "x-copy": token }));
  const added = await expect(201, "POST /notes", tea, /^{"id":1,"stored":"tea"}$/);
  assert.equal(added.headers.location, "/api/notes/1");
}
await expectRejection(422, "POST /notes", note("coffee", key("17")), /another request/);
await expect(201, "POST /notes", note("tea", key("17", bob)), /"id":2,/);
assert.equal(await count("tea"), 2);

// Browsers
await expect(204, "PATCH /notes/1", note("milk-and-honey"));
before = await logged();
const origin = "http://localhost:5173";
const list = await expect(200, "GET /notes", { headers: { origin } }, /^\["milk-and-honey"\]$/);
assert.match(list.headers["access-control-expose-headers"], /x-total-count/);
const preflight = await expect(204, "OPTIONS /notes/1", {
  headers: { origin, "access-control-request-method": "DELETE" },
});
assert.equal(preflight.headers["access-control-allow-methods"], "DELETE");
await expect(403, "DELETE /notes/1", { headers: { origin: "http://other.example" } });
await expect(200, "HEAD /notes", {}, /^$/);
assert.equal((await send(url, "GET", "/v1/notes", { headers: bearer(token) })).text, list.text);
assert.equal(await logged(), before);

// Other credentials, and a text that looks like one
function basic(password) {
  secrets.push(Buffer.from(`ann:${password}`).toString("base64"));
  return { authorization: `Basic ${secrets.at(-1)}` };
}
await expect(201, "POST /basic/notes", note("a", basic(ann.password)));
await expect(401, "POST /basic/notes", note("a", basic("hidden-horse")));
await expect(201, "POST /notes", note("b", { ...bearer("unknown"), cookie: `x=1; ${session.cookie}` }));
for (const text of ["password=Kennwort", '{"password":"Kennwort"}'])
  assert.equal(JSON.parse((await expect(201, "POST /notes", note(text))).text).stored, text);
if (language === "hono") {
  await expect(201, "POST /jwt/notes", note("c", bearer((await logIn(ann)).jwt)));
  // The token is younger than the last log entry, so the handler needs the node's time.
  await setTimeout(1_010 - (Date.now() % 1_000));
  const fresh = await sign({ user: 1, iat: Math.floor(Date.now() / 1_000) }, "only-a-trial");
  await expect(200, "GET /jwt/me", { headers: bearer(fresh) }, /^1$/);
  await expect(401, "GET /jwt/me", { headers: bearer(await sign({ user: 1 }, "another secret")) });
}

// A refusal undoes its request, and a response doesn't.
await expectRejection(409, "POST /notes", note("spam"), /^{"error":"no spam"}$/);
await expectRejection(400, "POST /notes", { body: "{" }, /body is unexpected/);
await expect(500, "POST /notes", note("bug"));
const cookie = await expect(500, "POST /notes", note("cookie"), /was executed.*invalid cookie/);
assert.ok(!String(cookie.headers["set-cookie"]).includes("replicator-login=a;"));
assert.deepEqual([await count("bug"), await count("cookie")], [1, 1]);

// Mistakes of a handler
await expectRejection(500, "POST /mistakes/read", {}, /has read data itself before it calls spend/);
await expectRejection(500, "GET /mistakes/none", {}, /a GET changes nothing/);
await expectRejection(500, "POST /mistakes/wait", {}, /waits for something that never comes/);
// Fuel ends a loop, so its duration depends on the machine.
await expectCause(await expect(500, "POST /mistakes/loop"), /fuel/);
await expect(500, "POST /mistakes/write");
await expectCause(await expect(500, "POST /mistakes/request", {}, /was executed/), /spend is its second/);
assert.deepEqual(await Promise.all(["loop", "write", "first", "request"].map(count)), [0, 0, 1, 0]);
if (language === "hono") {
  const causes = { login: "checkPassword", view: "checkPassword", hash: "hashPassword", query: "", request: "" };
  for (const [name, cause] of Object.entries(causes))
    await expectRejection(500, `POST /forgetful/${name}`, {}, new RegExp(`^(?=.*await)(?=.*${cause})`, "s"));
  await expectRejection(500, "POST /forgetful/together", {}, /together with another call/);
  await expectRejection(500, "POST /forgetful/denied", {}, /without waiting for its request/);
}

// Clients can't call the routes' methods.
const unchanged = await tables();
for (const [kind, method, json] of [
  ["call", "add_note", { user: 1, text: "d" }],
  ["query", "find_user", { name: "ann" }],
]) {
  assert.match((await send(url, "POST", `/v1/${kind}/${method}`, { json })).text, /no method/);
  const output = await run(kind, JSON.stringify({ [method]: json })).catch(({ stdout, stderr }) => stdout + stderr);
  assert.match(output, /no method/);
}
assert.deepEqual(await tables(), unchanged);

// Concurrent requests
const many = await atOnce(64, () => expect(201, "POST /notes", note("many")));
assert.deepEqual([new Set(many.map(({ text }) => text)).size, await count("many")], [64, 64]);
for (const credit of [5, 1_000]) {
  const [text, bought] = [`paid from ${credit}`, Math.min(credit, 64)];
  await rows("--write", `update user set credit = ${credit} where id = 1`);
  const statuses = await atOnce(64, async () => (await ask("POST /buy", note(text))).status);
  assert.deepEqual(statuses.sort(), Array(64).fill(402).fill(201, 0, bought));
  assert.equal(await count(text), bought);
  assert.deepEqual(await rows("select credit from user where id = 1"), [[credit - bought]]);
}

// The buyer of the last item retries, also with another token. Somebody else with the same key learns that it is gone.
await rows("--write", "update user set credit = iif(id = 1, 1, 0)");
await expect(201, "POST /buy", note("last", key("last")));
for (const headers of [{}, bearer((await logIn(ann)).token)]) {
  await expectRejection(409, "POST /buy", note("last", key("last", headers)), /executed already/);
}
await expectRejection(402, "POST /buy", note("last", key("last", bob)), /no credit/);
await rows("--write", "update user set credit = 5");

// Files
const [large, small, form] = [randomBytes(900_000), randomBytes(20_000), new FormData()];
const download = () => expect(200, "GET /notes/1/file");
await expect(204, "PUT /notes/1/file", { body: large });
const file = await download();
assert.ok(file.bytes.equals(large));
assert.deepEqual([file.headers["content-type"], file.headers["content-security-policy"]], ["image/jpeg", "sandbox"]);
form.append("file", new Blob([small]), "small.jpg");
for (let left = 2; left > 0; left--) await expect(204, "POST /notes/1/file", { form, headers: key("file") });
const broken = { body: "--b\r\n", headers: { "content-type": "multipart/form-data; boundary=b" } };
await expect(400, "POST /notes/1/file", broken, /multipart form is broken/);
assert.ok((await download()).bytes.equals(small));

// Limits
await expectRejection(414, `GET /notes?${"a".repeat(9_000)}`, {}, /at most 8192/);
await expectRejection(414, `POST /notes/${"a".repeat(9_000)}`, note("e"), /at most 8192/);
await expectRejection(413, "PUT /notes/1/file", { body: randomBytes(REQUEST_BYTES + 1) }, /at most|limit/);
await expectRejection(500, "POST /pad", { json: REQUEST_BYTES }, /the result has \d+ bytes/);

// Just below the limit, a body or a result either works or changes nothing. Bisection finds the sizes where that turns.
async function bisect(works) {
  let [low, high] = [REQUEST_BYTES - 8_192, REQUEST_BYTES];
  assert.deepEqual([await works(low), await works(high)], [true, false]);
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    [low, high] = (await works(middle)) ? [middle, high] : [low, middle];
  }
}
let stored;
await bisect(async (length) => {
  const body = randomBytes(length);
  const { status, text } = await ask("PUT /notes/1/file", { body });
  if (status === 204) stored = body;
  else assert.match(`${status} ${text}`, /^413 .*(at most|limit)/);
  assert.ok((await download()).bytes.equals(stored), `${length} bytes: ${status} ${text}`);
  return status === 204;
});
let padded = 0;
await bisect(async (length) => {
  const response = await ask("POST /pad", { json: length });
  if (response.status === 200) assert.equal(response.text.length, length);
  else await expectCause(response, /the result has \d+ bytes/);
  assert.equal(await count("padded"), response.status === 200 ? ++padded : padded, `${length} letters`);
  return response.status === 200;
});
await expect(404, "DELETE /notes/1", { headers: bob });
await expect(204, "DELETE /notes/1");
await expect(404, "DELETE /notes/1");

// A signed path
for (const path of ["/paid", "/%70aid", "/x/../paid", "//PAID/"])
  await expect(401, `POST ${path}`, {}, /x-sender is missing/);
await expect(200, "POST /paid", { headers: { "x-sender": "only-a-trial" } }, /^"webhook:token#\/api\/paid"$/);
assert.equal((await send(url, "GET", "/apiary")).status, 404);

// A logout removes what its handler has looked up.
await expect(204, "POST /logout");
await expect(401, "POST /logout");
console.log(secrets.join("\n"));
