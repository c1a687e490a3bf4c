import assert from "node:assert/strict";
import { test } from "node:test";

import { Accounts } from "../accounts.js";
import { Cluster } from "../replicator.js";
import { answerWith, event, openResponse, settle } from "./nodes.js";

const ANN = "openid:example.org#ann";
const LOGGED_IN = "replicator-login-changed=1f";

/** Opens a page with these cookies. Its newest stream is `page.stream`, unless the nodes reject it with `page.status`. */
async function open(t, cookie = LOGGED_IN, nodes = "n1") {
  t.mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
  const page = { reloads: 0, status: 200, logOut: () => Response.json({ ok: null }) };
  Object.defineProperty(globalThis, "navigator", { value: {}, configurable: true });
  Object.assign(globalThis, {
    document: { cookie, addEventListener() {}, documentElement: { style: { setProperty() {} } } },
    location: { reload: () => (page.reloads += 1) },
    addEventListener() {},
  });
  page.requests = answerWith(t, ({ url }) => {
    if (url.endsWith("/logout")) return Promise.resolve(page.logOut()).finally(() => (document.cookie = ""));
    if (!url.endsWith("/watch")) return Response.json({ ok: null });
    return page.status === 200 ? (page.stream = openResponse()).response : new Response("log in", { status: page.status });
  });
  let index = 0;
  page.caller = (user) => page.stream.send(event("cluster", { page: null, nodes: [], user }));
  page.account = (user) => page.stream.send(event("result", { query: 0, tag: `${user}`, id: `1/${++index}/0`, answer: { ok: user } }));
  page.reconnect = async () => {
    page.stream.end();
    await settle();
    t.mock.timers.tick(200);
    await settle();
  };
  page.cluster = new Cluster(nodes);
  await settle();
  return page;
}

test("logout reloads the page", async (t) => {
  const page = await open(t);
  await page.cluster.logOut();
  assert.equal(page.reloads, 1);
});

test("page that logs out whenever it loads isn't reloaded for ever", async (t) => {
  const page = await open(t, "");
  await page.cluster.logOut();
  assert.equal(page.reloads, 0);
});

test("page is reloaded when its account's login ends elsewhere, but not when it begins", async (t) => {
  const page = await open(t);
  await page.caller("login:1f");
  await page.account(null);
  await page.account("account:#1");
  assert.equal(page.reloads, 0);
  await page.account(null);
  assert.equal(page.reloads, 1);
});

for (const status of [200, 401]) {
  test(`page is reloaded when the cluster has ended a provider's login, and the stream has the status ${status}`, async (t) => {
    const page = await open(t);
    await page.caller(ANN);
    page.status = status;
    await page.reconnect();
    if (status === 200) await page.caller(null);
    assert.equal(page.reloads, 1);
  });
}

test("page stays if a node on another host doesn't get its cookie", async (t) => {
  const page = await open(t, LOGGED_IN, "n1,n2");
  await page.caller("login:1f");
  await page.account("account:#1");
  await page.reconnect();
  await page.caller(null);
  await page.account(null);
  assert.equal(page.reloads, 0);
});

test("reload waits until the logout has deleted the cookie", async (t) => {
  const page = await open(t);
  await page.caller("login:1f");
  await page.account("account:#1");
  let answer;
  page.logOut = () => new Promise((resolve) => (answer = resolve));
  const logout = new Accounts(page).logOut();
  await settle();
  await page.account(null);
  assert.equal(page.reloads, 0);
  answer(Response.json({ ok: null }));
  await logout;
  assert.equal(page.reloads, 1);
});

test("handler replaces the reload, and the live queries start again", async (t) => {
  const page = await open(t);
  const handler = t.mock.fn();
  t.after(page.cluster.onLogout(handler));
  await page.caller("login:1f");
  await page.account("account:#1");
  const streams = page.requests.length;
  await page.account(null);
  assert.deepEqual([page.reloads, handler.mock.callCount(), page.requests.length], [0, 1, streams + 1]);
  assert.equal(page.requests.at(-1).body.queries[0].known, "");
});
