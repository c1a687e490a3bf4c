// Several people log in to the example shop, one after the other in the same browser, with the package oidc-provider. Like
// many providers, it tells the name, the address and the groups only at its endpoint `userinfo`.
//
// Arguments: the shop's URL, the provider's URL, and the shop's client secret.

import assert from "node:assert/strict";
import { request } from "node:http";
import { text } from "node:stream/consumers";

import Provider from "../../../tools/node_modules/oidc-provider/lib/index.js";

const [shop, issuer, secret] = process.argv.slice(2);
const people = {
  ann: { name: "Ann Müller", email: "ann@example.org", email_verified: true, groups: ["staff", "tea"] },
  bob: { name: "Bob", email: "bob@EXAMPLE.org", email_verified: true, groups: ["staff"] },
  guest: { email: "guest@example.org", email_verified: true, groups: ["guests"] },
  stranger: { email: "stranger@example.com", email_verified: true, groups: ["staff"] },
  unverified: { email: "boss@example.org", email_verified: false, groups: ["staff"] },
};
const provider = new Provider(issuer, {
  clients: [{ client_id: "shop", client_secret: secret, redirect_uris: [`${shop}/v1/login`] }],
  claims: { profile: ["name"], email: ["email", "email_verified"], groups: ["groups"] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...people[sub] }) }),
});
await new Promise((listening) => provider.listen(new URL(issuer).port, "127.0.0.1", listening));

/** The browser's cookies. Both servers have the same host, so they share them. One belongs to another application. */
const cookies = new Map([["city", Buffer.from("Zürich").toString("latin1")]]);

/** Sends a request as a browser that opens a page, which `fetch` can't do. With a body, it is a POST. */
async function send(url, body, more) {
  const cookie = [...cookies].map((pair) => pair.join("=")).join("; ");
  const options = { method: body ? "POST" : "GET", headers: { ...more, cookie, accept: "text/html" } };
  const response = await new Promise((answered) => request(url, options, answered).end(body));
  for (const line of response.headers["set-cookie"] ?? []) {
    const [, name, value] = line.match(/^(.*?)=([^;]*)/);
    if (value) cookies.set(name, value);
    else cookies.delete(name);
  }
  return { url: String(url), status: response.statusCode, location: response.headers.location, page: await text(response) };
}

/** Follows a login link, and fills in the provider's forms as `person`. Returns the shop's last page. */
async function logIn(person) {
  let response = await send(`${shop}/v1/login?then=/v1/user`);
  for (;;) {
    const { location, page } = response;
    if (location) {
      response = await send(new URL(location, response.url));
    } else if (response.url.startsWith(shop)) {
      return `${response.status} ${page}`;
    } else {
      const action = page.match(/<form[^>]* action="(.*?)"/) ?? assert.fail(page);
      const hidden = [...page.matchAll(/type="hidden" name="(.*?)" value="(.*?)"/g)].map(([, name, value]) => [name, value]);
      const body = new URLSearchParams([...hidden, ["login", person], ["password", "any"]]);
      response = await send(new URL(action[1], response.url), String(body), { "content-type": "application/x-www-form-urlencoded" });
    }
  }
}

const post = (path, values = {}) => send(`${shop}/v1/${path}`, JSON.stringify(values), { origin: shop });
const profile = async () => JSON.parse((await post("query/profile")).page).ok;
const user = (person) => `200 ${JSON.stringify({ ok: `openid:${issuer}#${person}` })}`;

assert.match(await logIn("guest"), /^403 .*only for certain groups.*Log in again/);
assert.equal(await logIn("ann"), user("ann"), "after a refusal, the provider asks again");
const ann = { name: "Ann Müller", email: "ann@example.org", is_email_verified: true, groups: ["staff", "tea"] };
assert.deepEqual(await profile(), ann);
assert.equal((await post("call/remember_profile", { profile: { groups: ["bosses"] } })).status, 409);
assert.deepEqual(await profile(), ann);

people.ann.groups = ["staff"];
assert.equal(await logIn("bob"), user("ann"), "without a logout, the provider doesn't ask");
assert.deepEqual((await profile()).groups, ["staff"]);

await post("logout");
assert.match(await logIn("stranger"), /^403 .*verified address at example\.org/);
assert.match(await logIn("unverified"), /^403 .*verified address at example\.org/);
assert.equal(await profile(), null);
assert.equal(await logIn("bob"), user("bob"));
assert.equal((await profile()).name, "Bob");
assert.equal(await logIn("ann"), user("bob"), "after a login, the provider doesn't ask again");
process.exit();
