import { expect, start, test } from "replicator/test";

import app from "./app";

test("a test logs in as at a node, and sees the log lines of a failed request", async () => {
  const notes = start(app);
  const post = (path: string, json: unknown, headers = {}) =>
    notes.fetch(`/api/${path}`, { method: "POST", body: JSON.stringify(json), headers });
  const ann = { name: "ann", password: "correct horse" };
  expect((await post("users", ann)).status).toBe(201);
  expect((await post("login", { ...ann, password: "wrong battery" })).status).toBe(401);
  const { token } = await (await post("login", ann)).json();
  expect(await notes.sql`select * from token where hash = ${token}`).toEqual([]);
  const add = (text: string) => post("notes", { text }, { authorization: `Bearer ${token}` });
  expect((await add("spam")).status).toBe(409);
  expect((await add("bug")).status).toBe(500);
  expect((await notes.logs()).join()).toContain("a bug after the write");
  expect(await notes.sql`select text from note`).toEqual([{ text: "bug" }]);
  expect(await (await notes.fetch("/api/hello/x", { caller: notes.as("bob") })).json()).toMatchObject({
    user: "certificate",
  });
});

test("a form with a file is encoded and decoded", async () => {
  const form = new FormData();
  form.append("a", "form-boundary-0-x");
  form.append("file", new File([new Uint8Array([0, 255])], 'ü "1".bin'));
  const echoed = await start(app).fetch("/api/echo/x/", { method: "POST", body: form });
  expect((await echoed.json()).body).toEqual([
    ["a", "form-boundary-0-x", null, null],
    ["file", 'ü "1".bin', "application/octet-stream", "0,255"],
  ]);
});

test("no error quotes a malformed body, or an argument of the wrong type", async () => {
  const notes = start(app);
  await notes.fetch("/api/login", { method: "POST", body: '{"name": {"password": "hunter2"}}' });
  const logs = (await notes.logs()).join();
  expect([/must be a string/.test(logs), /hunter2/.test(logs)]).toEqual([true, false]);
  const parsed = new Response('{"password": hunter2}').json();
  expect(await parsed.catch(String)).toEqual("SyntaxError: unexpected token in JSON");
});
