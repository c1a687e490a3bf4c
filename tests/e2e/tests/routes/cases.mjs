// Uses the notes API at the URL that is the first argument, in TypeScript or in Rust. Prints the token that it got.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";

import { send } from "./client.mjs";

const [url, program] = process.argv.slice(2);
const run = (...words) =>
  JSON.parse(execFileSync(program, [...words, "-o", "json", "--endpoints", url.slice(7)], { maxBuffer: 1e8 }));
const logged = () => run("log", "requests", "--limit", "100000").requests;
let token = "unknown";

async function expect(status, line, options = {}, pattern = /^/) {
  const [method, path] = line.split(" ");
  const headers = { authorization: `Bearer ${token}`, ...options.headers };
  const response = await send(url, method, `/api${path}`, { ...options, headers });
  assert.equal(response.status, status, `${line.slice(0, 80)}: ${response.text.slice(0, 300)}`);
  assert.match(response.text, pattern);
  return response;
}
const key = (value, more = {}) => ({ "idempotency-key": value, ...more });

// Passwords and tokens
const ann = { name: "ann", password: "correct-horse-ü" };
await expect(422, "POST /users", { json: { ...ann, password: "short" } });
await expect(400, "POST /users", { json: { ...ann, again: ann.password } }, /again equals the password/);
await expect(400, "POST /users", { body: '{"password": "correct-horse-1' }, /no valid JSON/);
for (let left = 2; left > 0; left--) await expect(201, "POST /users", { json: ann, headers: key("up") }, /"ann"/);
await expect(401, "POST /login", { json: { ...ann, password: "correct-horse-u" } });
assert.deepEqual(run("sql", "select failures, substr(hash, 1, 31) from user").rows, [
  [1, "$argon2id$v=19$m=19456,t=2,p=1$"],
]);
const login = { body: JSON.stringify({ ...ann, password: ann.password.normalize("NFD") }), headers: key("in") };
const secret = JSON.parse((await expect(200, "POST /login", login)).text).token;
await expect(409, "POST /login", login, /executed already/);
await expect(401, "GET /me");
[[token]] = run("sql", "select token from token").rows;
await expect(401, "GET /me");
await expect(400, `GET /me?token=${token}`, {}, /stand-in/);
const direct = { json: { verb: "GET", path: "/api/me", headers: [["authorization", `Bearer ${token}`]] } };
assert.match((await send(url, "POST", "/v1/query/$routes", direct)).text, /only nodes call routes/);
token = secret;
assert.deepEqual(JSON.parse((await expect(200, "GET /me")).text), { id: 1, token });

// Reads
const hello = () => expect(200, "GET /hello/a%20b%2Fc?tag=x&tag=y");
const [first, second] = [await hello(), await hello()];
const { id, ...seen } = JSON.parse(first.text);
assert.deepEqual(seen, { name: "a b/c", tags: ["x", "y"], user: "login" });
assert.notEqual(id, JSON.parse(second.text).id);
assert.deepEqual(
  first.headers["set-cookie"].map((cookie) => cookie.slice(0, 3)),
  ["a=1", "b=2"],
);

// Writes
for (const attempt of ["1", "2"]) {
  const headers = key("17", { "x-attempt": attempt, "x-copy": token });
  const added = await expect(201, "POST /notes", { json: { text: "tea" }, headers });
  assert.equal(added.headers.location, "/api/notes/1");
}
await expect(400, "POST /notes", { json: { text: "coffee" }, headers: key("17") }, /another request/);
for (const text of ["bug", "cookie"]) await expect(500, "POST /notes", { json: { text } });
await expect(400, "POST /notes", { body: "{", headers: { "content-type": "application/json" } }, /no valid JSON/);
await expect(414, `GET /notes?${"a".repeat(9_000)}`, {}, /at most 8192/);
await expect(204, "PATCH /notes/1", { json: { text: "milk-and-honey" } });
const before = logged().length;
const origin = "http://localhost:5173";
const list = await expect(200, "GET /notes", { headers: { origin } }, /^\["milk-and-honey"\]$/);
assert.match(list.headers["access-control-expose-headers"], /x-total-count/);
const preflight = await expect(204, "OPTIONS /notes/1", {
  headers: { origin, "access-control-request-method": "DELETE" },
});
assert.equal(preflight.headers["access-control-allow-methods"], "DELETE");
await expect(403, "DELETE /notes/1", { headers: { origin: "http://other.example" } });
await expect(200, "HEAD /notes", {}, /^$/);
assert.equal(logged().length, before);

// Files
const [large, small, form] = [randomBytes(700_000), randomBytes(20_000), new FormData()];
await expect(204, "PUT /notes/1/file", { body: large });
const file = await expect(200, "GET /notes/1/file");
assert.ok(file.bytes.equals(large));
assert.deepEqual([file.headers["content-type"], file.headers["content-security-policy"]], ["image/jpeg", "sandbox"]);
await expect(413, "PUT /notes/1/file", { body: randomBytes(1_100_000) });
form.append("file", new Blob([small]), "small.jpg");
for (let left = 2; left > 0; left--) await expect(204, "POST /notes/1/file", { form, headers: key("file") });
const broken = { body: "--b\r\n", headers: { "content-type": "multipart/form-data; boundary=b" } };
await expect(400, "POST /notes/1/file", broken, /multipart form is broken/);
assert.ok((await expect(200, "GET /notes/1/file")).bytes.equals(small));
await expect(204, "DELETE /notes/1");
await expect(404, "DELETE /notes/1");

// A signed path
for (const path of ["/paid", "/%70aid", "/x/../paid", "//PAID/"])
  await expect(401, `POST ${path}`, {}, /x-sender is missing/);
await expect(200, "POST /paid", { headers: { "x-sender": "only-a-trial" } }, /^"webhook:token#\/api\/paid"$/);
assert.equal((await send(url, "GET", "/apiary")).status, 404);
console.log(token);
