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
  assert.equal(paths()[2], "login");
});

test("signing up works without a navigator, as in Node.js 20", async (t) => {
  delete globalThis.navigator;
  const requests = answerWith(t, () => new Response('{"ok":null}'));
  await new Accounts({ cluster: new Cluster("n1") }).signUp("Ann", "a password");
  assert.equal(requests.at(-1).body.sign_up.name, "Ann");
});
