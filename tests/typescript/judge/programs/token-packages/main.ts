// jose, and the parts of `crypto.subtle` that it doesn't use.

import * as jose from "jose";

import { SIGNED } from "./signed.mjs";

const { subtle } = crypto;
const bytes = (text: string) => new TextEncoder().encode(text);
const outcome = (result: Promise<unknown>) => result.catch((error) => error.name);
const sorted = (object: object) => Object.entries(object).sort();
const publicPart = (key: object) => Object.fromEntries(Object.entries(key).filter(([name]) => name !== "d"));
const describe = (key: CryptoKey) => [`${key}`, key.type, key.extractable, key.usages, sorted(key.algorithm)];

const HMAC = { name: "HMAC", hash: "SHA-256" };
const ECDSA = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
const RSA = { name: "RSASSA-PKCS1-v1_5", hash: "SHA-256" };
const PSS = { name: "RSA-PSS", hash: "SHA-384" };
/** A key whose `x` has 31 bytes. */
const SHORT_KEY = {
  x: "303dmdqPhrJEiD3i1966Ollzh0S3OVQiMj4mYDpz4g",
  y: "EBP-lq9PncZjRF6Pg82af-kxx390D71fz_v5cb09aDE",
  d: "YiBmZVQAadeWPxezXSjhsryZ5be39UduT4DEwc0YmIE",
};

const verifies = (alg: string) => async () => {
  const key = await jose.importJWK(publicPart(SIGNED[alg].key), alg);
  const [header, payload, signature] = SIGNED[alg].token.split(".");
  const verify = (...parts: string[]) => jose.jwtVerify([header, ...parts].join("."), key);
  return [
    (await verify(payload, signature)).payload,
    await outcome(verify(jose.base64url.encode('{"sub":"eve"}'), signature)),
    await outcome(verify(payload, [...signature.slice(0, 8)].reverse().join("") + signature.slice(8))),
    await outcome(verify(payload, signature.slice(0, 20))),
    await outcome(verify(payload, "")),
    await outcome(verify(payload, "A".repeat(signature.length))),
  ];
};
export const [hs256, hs512, rs256, ps384, es256, es384, edDsa] = Object.keys(SIGNED).map(verifies);

const signs = (alg: string) => async () => {
  const { key } = SIGNED[alg];
  const token = await new jose.SignJWT({ sub: "änn" }).setProtectedHeader({ alg }).sign(key);
  // Node.js draws the nonces of ECDSA at random.
  return [alg.startsWith("ES") || token, (await jose.jwtVerify(token, publicPart(key))).payload];
};
export const [signsHs256, signsEs256, signsEs384, signsEdDsa] = ["HS256", "ES256", "ES384", "EdDSA"].map(signs);

const converts = (alg: string, algorithm: object | string) => async () => {
  const results = [];
  for (const format of ["raw", "spki", "pkcs8"]) {
    const jwk = format === "pkcs8" ? SIGNED[alg].key : publicPart(SIGNED[alg].key);
    const usages = [jwk.d ? "sign" : "verify"];
    const key = await subtle.importKey("jwk", jwk, algorithm, true, usages);
    const written = await subtle.exportKey(format, key).catch(() => null);
    const read = written && (await subtle.importKey(format, written, algorithm, true, usages));
    results.push(written, read && [describe(structuredClone(read)), sorted(await subtle.exportKey("jwk", read))]);
  }
  return results;
};
export const convertsHmac = converts("HS256", { name: "hmac", hash: { name: "sha-256" } });
export const convertsRsa = converts("RS256", RSA);
export const convertsPss = converts("PS384", PSS);
export const convertsP256 = converts("ES256", ECDSA);
export const convertsP384 = converts("ES384", { ...ECDSA, namedCurve: "P-384" });
export const convertsEd25519 = converts("EdDSA", "Ed25519");

export async function generatedKeysSurvivePemAndKeySets() {
  const results = [];
  for (const alg of ["ES256", "EdDSA"]) {
    const pair = await jose.generateKeyPair(alg, { extractable: true });
    const privateKey = await jose.importPKCS8(await jose.exportPKCS8(pair.privateKey), alg);
    const publicKey = await jose.importSPKI(await jose.exportSPKI(pair.publicKey), alg);
    const keys = jose.createLocalJWKSet({ keys: [SIGNED.RS256.key, await jose.exportJWK(publicKey)] });
    const token = await new jose.SignJWT({}).setProtectedHeader({ alg }).setExpirationTime("-1s").sign(privateKey);
    results.push(describe(pair.privateKey), describe(pair.publicKey), await outcome(jose.jwtVerify(token, keys)));
  }
  return [results, describe(await subtle.generateKey({ ...HMAC, hash: "SHA-384" }, false, ["sign"]))];
}

export async function coordinatesMayLackOrAddLeadingZeros() {
  const { x, y, d } = SHORT_KEY;
  const longY = jose.base64url.encode(Uint8Array.of(0, ...jose.base64url.decode(y)));
  const key = await subtle.importKey("jwk", { kty: "EC", crv: "P-256", x, y: longY, d }, ECDSA, true, ["sign"]);
  return sorted(await subtle.exportKey("jwk", key));
}

export async function hmacWithEachHashAndLongKeys() {
  const results = [];
  for (const hash of ["SHA-1", "SHA-256", "SHA-384", "SHA-512"]) {
    const key = await subtle.importKey("raw", bytes("key".repeat(50)), { name: "HMAC", hash }, false, ["sign"]);
    results.push(await subtle.sign("HMAC", key, bytes("a text").subarray(2)), await subtle.digest(hash, bytes("")));
  }
  return results;
}

export async function pssChecksLengthOfSalt() {
  const [header, payload, signature] = SIGNED.PS384.token.split(".");
  const key = await subtle.importKey("jwk", SIGNED.PS384.key, PSS, false, ["verify"]);
  const verify = (saltLength?: number) =>
    outcome(
      subtle.verify({ ...PSS, saltLength }, key, jose.base64url.decode(signature), bytes(`${header}.${payload}`)),
    );
  return Promise.all([48, 32, 0, undefined].map(verify));
}

export async function mistakesAreRefused() {
  const key = await subtle.importKey("raw", bytes("key"), HMAC, false, ["verify"]);
  const point = publicPart(SIGNED.ES256.key);
  const changes = [
    { kty: "RSA" },
    { crv: "P-384" },
    { alg: "ES384" },
    { use: "enc" },
    { key_ops: [] },
    { ext: false },
    { y: point.x },
    { x: undefined },
  ];
  const attempts = [
    ...changes.map((change) => subtle.importKey("jwk", { ...point, ...change }, ECDSA, true, ["verify"])),
    subtle.importKey("jwk", point, ECDSA, true, ["sign"]),
    subtle.importKey("jwk", { ...point, d: point.x }, ECDSA, true, ["sign"]),
    subtle.importKey("raw", bytes(""), HMAC, true, ["sign"]),
    subtle.importKey("raw", "key", HMAC, true, ["sign"]),
    subtle.importKey("raw", bytes("key"), "HMAC", true, ["sign"]),
    subtle.importKey("raw", bytes("key"), HMAC, true, []),
    subtle.importKey("spki", bytes("key"), RSA, true, ["verify"]),
    subtle.importKey("pem", bytes("key"), RSA, true, ["verify"]),
    subtle.exportKey("raw", key),
    subtle.sign("HMAC", key, bytes("")),
    subtle.verify(ECDSA, key, bytes(""), bytes("")),
    subtle.verify("HMAC", bytes("key"), bytes(""), bytes("")),
  ];
  return Promise.all(attempts.map(outcome));
}
