// The algorithms that `crypto.subtle` has, and the advice for all others.

import { logLack } from "../lacks.js";

/**
 * An algorithm as a caller describes it. @typedef {string | Parameters} Given
 * @typedef {{name: string, hash?: Given, namedCurve?: string, length?: number, saltLength?: number}} Parameters
 */

/**
 * The algorithm of a key, with the standard's spelling of all names.
 * @typedef {{name: string, hash?: {name: string}, namedCurve?: string, length?: number}} Algorithm
 */

const HASHES = ["SHA-1", "SHA-256", "SHA-384", "SHA-512"];
const SIGNATURES = ["HMAC", "ECDSA", "Ed25519", "RSASSA-PKCS1-v1_5", "RSA-PSS"];
const CURVES = ["P-256", "P-384"];

const PASSWORDS =
  "No safe password hash fits into a call, and the log would keep the password. " +
  "Use `accounts: true` or a login provider: docs/guide/users.md";
const PACKAGES = "For encryption and key agreement, use a package such as @noble/ciphers or @noble/curves";

/** @type {(what: string, advice: string) => Error} */
const unsupported = (what, advice) => new DOMException(logLack("crypto.subtle", what, advice), "NotSupportedError");

/** @type {(what: string) => Error} */
export const lacksMethod = (what) => unsupported(what, `It hashes, signs and verifies. ${PACKAGES}`);

export const lacksPrivateRsa = () =>
  unsupported("private RSA keys", "Verify with the public key, and sign with ECDSA, Ed25519 or HMAC");

/** @type {(given: Given | undefined, what: string, known: string[]) => string} */
function choose(given, what, known) {
  const name = typeof given === "string" ? given : given?.name;
  if (typeof name !== "string") throw new TypeError(`the ${what} needs a name, such as "${known[1]}"`);
  const found = known.find((other) => other.toUpperCase() === name.toUpperCase());
  if (found) return found;
  const advice = /^(PBKDF2|Argon2|scrypt)/i.test(name) ? PASSWORDS : `It has ${known.join(", ")}`;
  throw unsupported(`the ${what} ${name}`, /^(AES|ChaCha|ECDH|X25519)/i.test(name) ? PACKAGES : advice);
}

/** @type {(given: Given | undefined) => string} */
export const hashName = (given) => choose(given, "hash", HASHES);

/** @type {(given: Given) => string} */
export const signatureName = (given) => choose(given, "algorithm", SIGNATURES);

/** @type {(given: Given) => Algorithm} */
export function keyAlgorithm(given) {
  const name = signatureName(given);
  const { hash, namedCurve, length } = Object(typeof given === "string" ? {} : given);
  if (name === "Ed25519") return { name };
  if (name === "ECDSA") return { name, namedCurve: choose(namedCurve, "curve", CURVES) };
  if (name !== "HMAC") return { name, hash: { name: hashName(hash) } };
  if (length % 8) throw unsupported("keys that end within a byte", "Give a `length` that is a multiple of 8");
  return { name, hash: { name: hashName(hash) }, length };
}

/** Returns "HMAC", "RSA" or the curve. @type {(algorithm: Algorithm) => string} */
export const kindOf = ({ name, namedCurve }) => namedCurve ?? (name.startsWith("RSA") ? "RSA" : name);
