// The members of accounts.sh: members.mjs ADDRESS sign-up|check FIRST END. Each member has one browser. To save time, all
// have the same key, which stands for a password.

import assert from "node:assert/strict";
import { createHash, createPrivateKey, createPublicKey, sign } from "node:crypto";

const [address, action, first, end] = process.argv.slice(2);
/** The header of an Ed25519 private key in PKCS #8 format, followed by the key. */
const pkcs8 = Buffer.from(`302e020100300506032b657004220420${"07".repeat(32)}`, "hex");
const privateKey = createPrivateKey({ key: pkcs8, format: "der", type: "pkcs8" });
const key = Buffer.from(createPublicKey(privateKey).export({ format: "jwk" }).x, "base64url").toString("hex");

async function send(name, path, body) {
  const authorization = `Bearer ${createHash("sha256").update(name).digest("base64url")}`;
  const request = { method: "POST", headers: { authorization }, body: JSON.stringify(body) };
  const answer = await (await fetch(`http://${address}/v1/${path}`, request)).json();
  assert("ok" in answer, `${name}: ${JSON.stringify(answer)}`);
  return answer.ok;
}

const signUp = (name) => send(name, "call/$account", { sign_up: { name, password: { salt: "1", key }, device: "" } });

async function check(name) {
  assert.equal(await send(name, "query/me", {}), `account:${name}`);
  const { challenge } = await send(name, "query/$account", { challenge: { name } });
  const signature = sign(null, Buffer.from(`log in\n${challenge}`), privateKey).toString("hex");
  await send(name, "call/$account", { log_in: { name, signature, device: "" } });
}

let next = Number(first);
async function work() {
  while (next < Number(end)) await (action === "check" ? check : signUp)(`Member${next++}@example.org`);
}
await Promise.all(Array.from({ length: 16 }, work));
