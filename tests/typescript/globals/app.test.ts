import { expect, start, test } from "replicator/test";

import app from "./app";

test("RegExp.$1 has the last match of the same call", async () => {
  const { write, read } = start(app).anonymous;
  // The runtime uses regular expressions to log an object.
  expect(await write({ code: "/pin (.+)/.test('pin 1234'), console.log({ key: 1 }), RegExp.$1" })).toBe("1234");
  for (const call of [read, write]) expect(await call({ code: "RegExp.$1 + RegExp.input" })).toBe("");
});

test("random values differ, and queries get none", async () => {
  const { write, read } = start(app).anonymous;
  const uuid = "crypto.randomUUID()";
  const ids = [await write({ code: uuid }), ...(await write({ code: `[${uuid}, ${uuid}]` })).split(",")];
  expect(new Set(ids).size).toBe(3);
  for (const id of ids) expect(id).toMatch(/^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/);
  const middle = "const all = new Uint32Array(4); crypto.getRandomValues(all.subarray(1, 3)); all.map(Boolean)";
  expect(await write({ code: middle })).toBe("0,1,1,0");
  await expect(write({ code: "crypto.getRandomValues(new Float64Array(1))" })).rejects.toThrow("integers");
  await expect(write({ code: "crypto.getRandomValues(new Uint8Array(65537))" })).rejects.toThrow("65536");
  await expect(read({ code: uuid })).rejects.toThrow("only requests and timers");
});

test("digest gives the hash of FIPS 180", async () => {
  const code = `crypto.subtle.digest("sha-256", new TextEncoder().encode("abc")).then((hash) => new Uint8Array(hash).toHex())`;
  const hash = await start(app).anonymous.read({ code });
  expect(hash).toBe("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
});

const importing = (format: string, text: string, name: string) =>
  `crypto.subtle.importKey("${format}", new TextEncoder().encode("${text}"), { name: "${name}", hash: "SHA-256" }, true, [])`;

test("what is missing says what to use instead", async () => {
  const { write } = start(app).anonymous;
  for (const [code, advice] of [
    ["setTimeout(() => {}, 1)", "cx.after()"],
    ["fetch('https://a.example')", "cx.fetch()"],
    ["process.env.KEY", "configuration"],
    ["Buffer.from('a')", "Uint8Array"],
    ["AbortSignal.timeout(1)", "timeoutMs"],
    ["clearTimeout('1')", "cx.cancel()"],
    ["Atomics.add()", "one thread"],
    ["new WeakRef({})", "WeakMap"],
    ["crypto.subtle.encrypt()", "@noble/ciphers"],
    ["crypto.subtle.digest('MD5', new Uint8Array())", "lacks the hash MD5"],
    ["crypto.subtle.generateKey({ name: 'RSA-PSS', hash: 'SHA-256' }, true, ['sign'])", "sign with ECDSA"],
    [importing("raw", "a password", "PBKDF2"), "accounts"],
    [importing("raw", "{secret:tokens}", "HMAC"), "it is a placeholder"],
    [importing("spki", "-----BEGIN PUBLIC KEY-----", "Ed25519"), "it is PEM"],
    ["console.time()", "stands still"],
  ]) {
    await expect(write({ code })).rejects.toThrow(advice);
  }
});

test("packages can test for what is missing", async () => {
  const code =
    "[typeof Intl.Segmenter, typeof process, typeof setImmediate, 'Buffer' in globalThis, 'Segmenter' in Intl]";
  expect(await start(app).anonymous.read({ code })).toBe("undefined,undefined,undefined,false,false");
});
