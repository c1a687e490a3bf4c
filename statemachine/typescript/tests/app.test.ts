// The engine's semantics: `replicator test statemachine/typescript/tests`.
import { Refusal } from "replicator";
import { expect, start, test } from "replicator/test";

import app from "./app";

test("values keep their types through arguments, columns and results", async () => {
  const { anonymous } = start(app);
  const [amount, picture] = [2n ** 63n - 1n, new Uint8Array([0, 255])];
  const item = await anonymous.add({ name: "Käse 🧀", amount, picture });
  expect(item).toEqual({ id: 1, name: "Käse 🧀", amount, is_open: true, tags: ["Käse 🧀"], picture });
  expect((await anonymous.add({ name: "small" })).picture).toBeNull();
  expect(await anonymous.raw()).toEqual(["bigint", "number"]);
  const args = { shape: { kind: "circle", radius: 0.1 }, any: { big: -(2n ** 60n), list: [null, 1.5] } } as const;
  expect(await anonymous.echo({ ...args, any: { ...args.any, list: [...args.any.list] } })).toMatchObject(args);
});

test("values are parameters and never text", async () => {
  const { anonymous } = start(app);
  for (const name of ["a", "') or ('1' = '1", "?"]) await anonymous.add({ name });
  expect(await anonymous.names({ among: ["') or ('1' = '1", "z"] })).toEqual(["') or ('1' = '1"]);
  expect(await anonymous.names({ among: [] })).toEqual([]);
  expect(await anonymous.names()).toHaveLength(3);
});

test("a text runs with its parameters, also as a fragment", async () => {
  const { run_text, read_text } = start(app).anonymous;
  const text = "insert into note values (?2), (?1), (?2) returning text, rowid as text; -- three";
  expect(await run_text({ text, values: ["'", "b"] })).toEqual(["b", "'", "b"].map((text, at) => [text, at + 1]));
  expect(await read_text({ text: "select ?1 + ?1 as n from note --", values: [4] })).toEqual([{ n: 8 }, { n: 8 }]);
  await expect(read_text({ text: "insert into note select 'a'" })).rejects.toThrow("read-only");
});

test("a text that wouldn't run as written is refused", async () => {
  const { run_text } = start(app).anonymous;
  for (const [text, values, message] of [
    ["select 1; delete from note", [], "several statements"],
    ["delete from note\0 where false", [], "NUL"],
    ["begin", [], "each request is one transaction"],
    ["commit", [], "each request is one transaction"],
    ["select ?, ?", [1], "has 2, but gets 1"],
    ["select $2, $1", [1, 2], "not $2"],
    ["select ?", [{}], "can't be a parameter"],
  ] as const) {
    await expect(run_text({ text, values: [...values] })).rejects.toThrow(message);
  }
});

test("a refusal undoes the rows and the events of its request", async () => {
  const service = start(app);
  await service.anonymous.add({ name: "tea", amount: 5n });
  await expect(service.anonymous.add({ name: "tea" })).rejects.toThrow("tea exists");
  expect(await service.events("items")).toEqual([{ Added: { name: "tea" } }]);
  const refusal = await service.anonymous.take({ name: "tea", count: 7 }).catch((error: unknown) => error);
  expect(refusal instanceof Refusal && refusal.error).toEqual({ missing: 2 });
  expect(await service.anonymous.take({ name: "tea", count: 5 })).toBe(0);
});

test("a fault undoes its request, and names the line", async () => {
  const { anonymous } = start(app);
  for (const [how, message] of Object.entries({
    exception: "SyntaxError",
    pending: "still pending",
    unawaited: "lost",
    forgotten: "has never run",
    shifted: "after other parameters",
    forgottenText: "has never run",
    text: "without parentheses",
    parameter: "can't be a parameter",
    omitted: "undefined can't be a parameter",
    omittedInList: "undefined can't be a parameter",
    omittedInText: "undefined can't be a parameter",
    omittedJson: "undefined can't be a parameter",
    rounded: "use t.bigint",
    awaited: "hasn't run",
    wrapped: "outer .cause: Error: inner",
    result: 'result must be a safe integer, but is "seven"',
    recursion: "RangeError",
  })) {
    await expect(anonymous.fail({ how })).rejects.toThrow(new RegExp(`app\\.ts:\\d+: .*${message}`));
  }
  await expect(anonymous.fail({ how: "exception" })).rejects.toThrow("app.ts:53: ");
  await expect(anonymous.write_in_query()).rejects.toThrow("read-only");
  expect(await anonymous.notes()).toEqual([]);
  expect(await anonymous.nest({ levels: 1000 })).toBe(1000);
});

test("time, randomness and the user come from the log", async () => {
  const service = start(app, { time: new Date("2031-05-06T07:08:09Z") });
  const [first, second] = [await service.anonymous.world(), await (await service.signUp("Ann")).world()];
  expect(new Date(first.now).toISOString()).toMatch(/^2031-05-06T07:08:09/);
  expect(first.random).not.toBe(second.random);
  expect([first.user, second.user]).toEqual([null, "account:Ann"]);
});

test("each query gets other random numbers", async () => {
  const { roll } = start(app).anonymous;
  expect(new Set([...(await roll()), ...(await roll())]).size).toBe(4);
});

test("a test's own statement takes no undefined", async () => {
  await expect(start(app).sql`select ${undefined as never}`).rejects.toThrow("?? null");
});

test("timers run, repeat, are cancelled, and are undone by a refusal", async () => {
  const service = start(app);
  const { remind, cancel, notes } = service.anonymous;
  for (const text of ["once", "refused"]) await remind({ text });
  expect(await cancel({ id: await remind({ text: "cancelled" }) })).toBe(true);
  await remind({ text: "again", period_ms: 60_000 });
  await remind({ text: "again", period_ms: 60_000 });
  await service.advance({ seconds: 61 });
  await service.advance({ seconds: 60 });
  expect(await notes()).toEqual(["once", "again", "again"]);
});

test("a timer by the calendar follows its time zone, and a wrong schedule is named", async () => {
  const service = start(app, { time: new Date("2031-07-04T06:59:00Z") }); // A Friday, with summer time.
  const { remind_at, notes } = service.anonymous;
  await expect(remind_at({ schedule: "09:00 Europe/Berln" })).rejects.toThrow("Europe/Berln");
  await remind_at({ schedule: "Mon-Fri 09:00 Europe/Berlin" });
  for (const [time, calls] of [
    [{ seconds: 50 }, 0],
    [{ seconds: 20 }, 1],
    [{ days: 2 }, 1],
    [{ days: 1 }, 2],
  ] as const) {
    await service.advance(time);
    expect(await notes()).toHaveLength(calls);
  }
});

test("a fetch has only the author's secrets, and its timer gets the answer", async () => {
  const service = start(app);
  for (const text of ["{secret:key}", "second"]) await service.anonymous.send({ text });
  const [first, second] = await service.fetches();
  expect(first.headers).toMatchObject({ authorization: "Bearer {secret:key}", title: "{secret:}key}" });
  expect([first.method, first.json()]).toEqual(["POST", { text: "{secret:key}" }]);
  await first.answer({ json: { n: 2n ** 60n }, headers: { "x-id": "7" } });
  await second.fail("timeout");
  expect(await service.anonymous.notes()).toEqual([`mail ${2n ** 60n} 7`, "mail timeout null"]);
});

/** Returns the path and the body of one of the service's `REQUESTS`, or why it isn't sent. */
async function sent(how: string, text = "{secret:key}") {
  const service = start(app);
  try {
    await service.anonymous.send_as({ how, text });
    const [fetch] = await service.fetches();
    return fetch.url.replace("https://mail.example/", "") + fetch.text();
  } catch (error) {
    return String(error);
  }
}

test("a user's copy of the author's literal gets no secret", async () => {
  expect(await sent("constant")).toBe("bot{secret:key}");
  expect(await sent("url", "https://mail.example/bot{secret:key}")).toContain('secretsIn: [":url"]');
  expect(await sent("header")).toContain('secretsIn: ["authorization"]');
  expect(await sent("announced", "send")).toBe("bot{secret:key}/send");
  expect(await sent("announced")).toContain("2 placeholders");
  expect(await sent("json")).toBe('[{"key":"{secret:key}"},{"key":"\\u007bsecret:key}"}]');
  expect(await sent("interned")).toBe("to={secret:key}&to=%7Bsecret%3Akey%7D");
  expect(await sent("btoa")).toContain("https://USER:{secret:NAME}@HOST/");
});

test("forms and queries are sent as meant, or not at all", async () => {
  for (const how of ["list", "pairs"]) expect(await sent(how, "a b")).toBe("to={secret:key}&to=a+b");
  expect(await sent("parameters")).toBe("key={secret:key}&text=%7Bsecret%3Akey%7D");
  expect(await sent("query", "b=1&a=%26&b=2")).toBe("?b=1&a=%26&b=2");
  expect(await sent("parsed", '{"a":{"b":1}}')).toContain('"a[key]"');
  expect(await sent("parsed", '["ab"]')).toContain("a list of pairs");
});

test("nodes call webhooks, loggedIn, connected and init", async () => {
  const service = start(app, { config: { greeting: "hello" } });
  expect((await service.webhook("paid", { form: { sum: "3 €" } })).json()).toEqual({ method: "POST" });
  expect((await service.webhook("paid", { query: { mode: "test" } })).status).toBe(409);
  expect((await service.webhook("paid", { unsigned: true })).status).toBe(401);
  await expect(service.logIn("openid:https://id.example#6", { name: "Eve" })).rejects.toThrow("verify");
  await service.logIn("openid:https://id.example#7", { name: "Ann", isEmailVerified: true });
  await service.connect();
  const notes = ["hello", "paid 3 €", "openid:https://id.example#7 is Ann", "connected 32"];
  expect(await service.anonymous.notes()).toEqual(notes);
});

test("a webhook's response keeps its status and headers in each form", async () => {
  const service = start(app);
  const json = { "content-type": "application/json" };
  for (const [body, ...expected] of [
    ["null", 200, {}, ""],
    ["{ status: '401' }", 401, {}, ""],
    ["{ status: 599n }", 599, {}, ""],
    ["{ status: null, headers: null, json: null, body: null }", 200, json, "null"],
    ["{ status: false, headers: false, json: 1 }", 200, json, "1"],
    ["{ headers: [['a', 'b'], ['a', 'c']], body: 'd' }", 200, { a: "b, c" }, "d"],
    ["{ headers: { a: 7, 'set-cookie': ['b=ü\\t🧀'] } }", 200, { a: "7", "set-cookie": "b=ü\t🧀" }, ""],
    ["{ headers: new Map([['Content-Type', 'a/b']]), json: 1 }", 200, { "content-type": "a/b" }, "1"],
    ["{ headers: { 'content-type': undefined }, json: 1 }", 200, json, "1"],
  ] as const) {
    const { status, headers, text } = await service.webhook("respond", { body });
    expect([body, status, headers, text()]).toEqual([body, ...expected]);
  }
});

test("a webhook's response that can't be sent is a fault that names the cause", async () => {
  const service = start(app);
  for (const [body, cause] of [
    ...["0", "199", "600", "65736", "200.5", "NaN", "'ok'"].map((status) => [`{ status: ${status} }`, "200 to 599"]),
    ...["7", "[]", "new Map([[1, 2]])", "new Error('no')"].map((other) => [other, "must be a text, or an object"]),
    ["{ error: 'no' }", "has no option error"],
    ["{ json: 1, body: 'a' }", "only one of `json` and `body`"],
    ["{ headers: 'a: b', json: 1 }", "a list of pairs"],
    ["{ headers: { a: {} } }", "a in `headers` is no text"],
    ["{ headers: { 'a b': 'c' } }", '"a b" in `headers` is no valid name'],
    ["{ headers: { a: 'b\\n' } }", "has a line break"],
    ["{ headers: { 'Content-Length': '0' } }", "belongs to the connection"],
    ["{ headers: { 'Set-Cookie': ['a=1', 'b=2'] } }", "only one value"],
    ["{ headers: Array.from({ length: 100 }, (_, at) => [at, 'a']), json: 1 }", "at most 100 headers"],
  ]) {
    await expect(service.webhook("respond", { body })).rejects.toThrow(cause);
  }
  const refused = service.webhook("respond", { body: "{ status: 99 }", query: { refuse: "yes" } });
  await expect(refused).rejects.toThrow("TypeError: `status` must be a whole number from 200 to 599, not 99");
});

test("a nested row takes a similar name only for a field that lacks its own", async () => {
  const read = (row: object) => start(app).anonymous.nested({ json: JSON.stringify(row) });
  expect(await read({ due_at: 5 })).toEqual({ dueAt: 5 });
  expect(await read({ due_at: 5, is_done: 1 })).toEqual({ dueAt: 5, isDone: true });
  expect(await read({ ID: 7, id: "a", _id: "b" })).toEqual({ id: "a" });
  expect(await read({ _id: "b" })).toEqual({});
});

test("init has the time and random numbers", async () => {
  const [date, dateInSql, ...drawn] = await start(app, { config: { draws: true } }).anonymous.notes();
  expect([date, dateInSql]).toEqual(["2030-01-01T00:00:00.000Z", "2030-01-01 00:00:00"]);
  expect(new Set(drawn).size).toBe(6);
});

test("collections spare what variables hold, and fit a request however much that is", async () => {
  const { churn, hoard_is_whole } = start(app).anonymous;
  for (let round = 1; round <= 60; round++) expect(await churn({ length: 500, kept: 2500 })).toBe(round * 2500);
  for (const from of [0, 70_000, 145_000]) expect(await hoard_is_whole({ from, to: from + 5000 })).toBe(true);
});

test("dead cycles are freed, also if a variable has held them", async () => {
  const { waste } = start(app).anonymous;
  // Either kind of cycle would need more than the 1 GiB that a module has by default.
  for (let round = 0; round < 300; round++) await waste();
});
