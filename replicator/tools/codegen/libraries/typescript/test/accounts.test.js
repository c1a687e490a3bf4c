import assert from "node:assert/strict";
import { test } from "node:test";

import { Accounts } from "../accounts.js";
import { Cluster } from "../replicator.js";
import { answerWith, settle } from "./nodes.js";

test("login waits until the logout before it has ended", async (t) => {
  let endLogout;
  const requests = answerWith(t, ({ url }) =>
    url.endsWith("/logout") ? new Promise((resolve) => (endLogout = () => resolve(new Response('{"ok":null}')))) : new Response('{"ok":null}'),
  );
  const paths = () => requests.map(({ url }) => url.split("/v1/")[1]);
  const accounts = new Accounts({ cluster: new Cluster("n1") });
  const logout = accounts.logOut();
  const login = accounts.logIn("Ann", "a password").catch(() => {}); // The node has no such account.
  await settle();
  assert.deepEqual(paths(), ["call/$account", "logout"]);
  endLogout();
  await logout;
  await login;
  assert.deepEqual(paths().slice(2, 4), ["query/$account", "login"]);
});

test("signing up works without a navigator, as in Node.js 20", async (t) => {
  delete globalThis.navigator;
  const requests = answerWith(t, () => new Response('{"ok":null}'));
  await new Accounts({ cluster: new Cluster("n1") }).signUp("Ann", "a password");
  assert.equal(requests.at(-1).body.sign_up.name, "Ann");
});

for (const [refusal, expected] of [
  ["the name Bob is taken", ["name", "try"]],
  ["the request would succeed", ["name", "try", "log_out", "login", "sign_up"]],
]) {
  test(`a browser that is logged in gives up its login only if the new one works: ${refusal}`, async (t) => {
    const requests = answerWith(t, ({ body }) =>
      body.try ? Response.json({ error: refusal }, { status: 422 }) : Response.json({ ok: "Ann" }),
    );
    const failure = await new Accounts({ cluster: new Cluster("n1") }).signUp("Bob", "a password").catch((error) => error.message);
    assert.deepEqual(requests.map(({ body }) => Object.keys(body)[0] ?? "login"), expected);
    assert.equal(failure, expected.includes("sign_up") ? undefined : refusal);
  });
}
