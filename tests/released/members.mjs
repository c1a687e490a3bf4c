// Acts as members of club/: members.mjs ADDRESS ACTION FIRST END. Each member has one browser. To save time, all have the
// same key, which stands for a password.

import assert from "node:assert/strict";
import { createHash, createPrivateKey, createPublicKey, sign } from "node:crypto";

const [address, action, first, end] = process.argv.slice(2);
/** The header of an Ed25519 private key in PKCS #8 format, followed by the key. */
const pkcs8 = Buffer.from(`302e020100300506032b657004220420${"07".repeat(32)}`, "hex");
const privateKey = createPrivateKey({ key: pkcs8, format: "der", type: "pkcs8" });
const key = Buffer.from(createPublicKey(privateKey).export({ format: "jwk" }).x, "base64url").toString("hex");

async function request(name, path, body) {
  const authorization = `Bearer ${createHash("sha256").update(name).digest("base64url")}`;
  const options = { method: "POST", headers: { authorization }, body: JSON.stringify(body) };
  return (await fetch(`http://${address}/v1/${path}`, options)).json();
}

async function send(name, path, body) {
  const answer = await request(name, path, body);
  assert("ok" in answer, `${name}: ${JSON.stringify(answer)}`);
  return answer.ok;
}

async function signatureFor(name, purpose) {
  const { challenge } = await send(name, "query/$account", { challenge: { name } });
  return sign(null, Buffer.from(`${purpose}\n${challenge}`), privateKey).toString("hex");
}

const logInRequest = async (name) => ({ log_in: { name, signature: await signatureFor(name, "log in"), device: "" } });
const isLoggedIn = async (name) => (await send(name, "query/me", {})) === `account:${name}`;

const actions = {
  "sign-up": (name) => send(name, "call/$account", { sign_up: { name, password: { salt: "1", key }, device: "" } }),
  "log-out": (name) => send(name, "call/$account", { log_out: {} }),
  delete: async (name) => send(name, "call/$account", { delete: { signature: await signatureFor(name, "delete") } }),
  async "are-logged-in"(name) {
    assert(await isLoggedIn(name), `${name} is logged out`);
    await send(name, "call/$account", await logInRequest(name));
  },
  async "are-logged-out"(name) {
    assert(!(await isLoggedIn(name)), `${name} is logged in`);
    await send(name, "call/$account", await logInRequest(name));
    assert(await isLoggedIn(name), `${name} can't log in`);
  },
  async "are-deleted"(name) {
    assert(!(await isLoggedIn(name)), `${name} is logged in`);
    const { ok } = await request(name, "query/$account", { challenge: { name } });
    assert(!ok || "error" in (await request(name, "call/$account", await logInRequest(name))), `${name} can log in`);
  },
};

let next = Number(first);
async function work() {
  while (next < Number(end)) await actions[action](`Member${next++}@example.org`);
}
await Promise.all(Array.from({ length: 16 }, work));
