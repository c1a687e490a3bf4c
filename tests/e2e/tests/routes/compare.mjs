// Sends the same 1,000 seeded requests to notes.mjs on Node.js and on the node at the URL that is the first argument.

import assert from "node:assert/strict";

import { listen } from "./adapter.mjs";
import { join, send } from "./client.mjs";
import notes from "./notes.mjs";

let state = Number(process.argv[3] ?? 1);
const random = (count) => (state = (state * 48_271) % 2_147_483_647) % count;
const pick = (...choices) => choices[random(choices.length)];
const some = (draw) => Array.from({ length: random(4) }, draw);
const text = () => some(() => pick("a", "Zürich", "😀", " ", '"', "\\", "&=+", "%41", "<b>", "\n", "bug")).join("");
const odd = () =>
  pick("a", "a%20b", "a%2Fb", "%41", "%zz", "%", "%C3%BC", "%FF", "a+b", "a;b=c", "'", "~", "{x}", "a\\b");
const segments = () => some(() => `/${pick(odd(), odd(), "", ".", "x/..", "x/%2e%2E")}`).join("");
const query = () =>
  pick("", "?", `?${some(() => `${pick("q", "tag", odd())}${pick("", "=", `=${odd()}`)}`).join("&")}`);
const bytes = () => Buffer.from(Array.from({ length: random(300) }, () => pick(13, 10, 45, random(256))));

function form() {
  const data = new FormData();
  some(() => data.append(pick("a", "b[]", "ü"), text()));
  data.append("file", new Blob([bytes()], { type: pick("image/png", "") }), pick("a.png", 'ü "b".txt'));
  return data;
}

function drawRequest() {
  const note = `/api/notes/${pick(1 + random(30), 1 + random(30), odd())}`;
  const fields = () => String(new URLSearchParams(some(() => [text(), text()])));
  const urlEncoded = () => ({ body: fields(), headers: { "content-type": "application/x-www-form-urlencoded" } });
  const content = () => pick({}, { json: [text()] }, { body: text() }, { form: form() }, urlEncoded());
  const echo = () => `/api/echo/${odd()}/${segments()}${query()}`;
  return pick(
    ["POST", "/api/notes", { json: { text: text() } }],
    [pick("GET", "HEAD", "OPTIONS", "PUT"), pick("/api/notes", "/api/notes/", "/api/%6Eotes", "/api", `/api/${odd()}`)],
    [pick("PATCH", "PATCH", "DELETE"), note, { json: { text: text() } }],
    ["PUT", `${note}/file`, { body: bytes() }],
    ["POST", `${note}/file`, { form: form() }],
    [pick("GET", "HEAD"), `${note}/file`],
    [pick("GET", "HEAD", "OPTIONS"), echo()],
    [pick("POST", "PUT", "DELETE", "PROPFIND"), echo(), content()],
    [pick("POST", "PUT", "DELETE", "PROPFIND"), echo(), content()],
    pick(["GET", `/api/old/${odd()}`], ["POST", "/api/lengthy"]),
  );
}

console.error = () => {};
const urls = [await listen(notes.routes), process.argv[2]];
const users = [];
for (const name of ["cem", "dan"]) users.push([await join(urls[0], name), await join(urls[1], name)]);
users.push([{}, { authorization: "Bearer unknown" }]);
const statuses = new Set();
for (let number = 1; number <= 1_000; number++) {
  const [[method, path, options = {}], user] = [drawRequest(), pick(users[0], users[0], users[1], users[2])];
  const headers = { ...pick({}, { "x-tag": "a" }, { "x-tag": ["a", "b, c"] }, { cookie: "x=1; language=de%2DCH" }) };
  const [expected, actual] = await Promise.all(
    urls.map(async (url, at) => {
      const response = await send(url, method, path, {
        ...options,
        headers: { ...options.headers, ...headers, ...user[at] },
      });
      // Only the servers themselves respond with 400, each in its own words.
      if (response.status === 400) return { status: 400 };
      // Hono's server adds a type of its own to an empty body.
      if (response.text === "" && method !== "HEAD") delete response.headers["content-type"];
      const chosen = ["content-type", "location", "etag", "x-seen", "x-total-count"].map(
        (name) => response.headers[name],
      );
      return { status: response.status, chosen, body: response.bytes.toString("latin1") };
    }),
  );
  assert.deepEqual(
    actual,
    expected,
    `request ${number}: ${method} ${path} ${JSON.stringify([options, expected, actual])}`,
  );
  statuses.add(actual.status);
}
assert.deepEqual([...statuses].sort(), [200, 201, 204, 301, 400, 401, 404, 422, 500]);
process.exit();
