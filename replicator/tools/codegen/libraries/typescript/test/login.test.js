import assert from "node:assert/strict";
import { test } from "node:test";

import { Cluster } from "../replicator.js";
import { settle } from "./nodes.js";

const DEAD = "http://10.0.0.1:7101";

/** Logs in on a page whose node has died. `answerUser` answers `/v1/user` at the `other` node. */
async function logInAt(t, other, answerUser) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  Object.defineProperty(globalThis, "localStorage", { value: { "replicator-nodes": `${DEAD} ${other}` }, configurable: true });
  Object.assign(globalThis, { location: new URL(DEAD) });
  t.mock.method(globalThis, "fetch", async (url) => {
    if (url.startsWith(DEAD)) throw new TypeError("connection refused");
    return url.endsWith("/v1/user") ? answerUser() : Response.json({ ok: "login:1f" });
  });
  const cluster = new Cluster();
  await settle();
  const user = cluster.logIn();
  await settle();
  t.mock.timers.tick(50);
  return user;
}

test("login whose cookie the browser drops fails, and names the address to open", async (t) => {
  const user = logInAt(t, "http://10.0.0.2:7101", () => Response.json({ ok: null }));
  await assert.rejects(user, { message: /open http:\/\/10.0.0.2:7101 to log in/ });
});

test("login at another host succeeds if the browser keeps its cookie", async (t) => {
  assert.equal(await logInAt(t, "http://10.0.0.2:7101", () => Response.json({ ok: "login:1f" })), "login:1f");
});

test("login succeeds if its check gets no answer", async (t) => {
  assert.equal(await logInAt(t, "http://10.0.0.2:7101", () => Promise.reject(new TypeError("reset"))), "login:1f");
});

test("login at another port of the page's host isn't checked", async (t) => {
  assert.equal(await logInAt(t, "http://10.0.0.1:7102", () => Response.json({ ok: null })), "login:1f");
});
