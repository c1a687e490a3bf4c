// Keys as JSON (RFC 7517, 7518 and 8037), such as `{ kty: "OKP", crv: "Ed25519", x: "…" }`.

import { kindOf, lacksPrivateRsa } from "./algorithms.js";
import { invalid, readMaterial } from "./key.js";
import { native } from "./native.js";

/** @import { Algorithm } from "./algorithms.js" */
/** @import { Material, Slots } from "./key.js" */
/** @typedef {Record<string, unknown>} Jwk */

/** The first byte of a point that has both coordinates (SEC 1). */
const UNCOMPRESSED = 4;

/** Returns the members that the algorithm decides. @type {(algorithm: Algorithm) => Record<string, string>} */
function labelsOf({ name, hash, namedCurve }) {
  const bits = hash?.name.slice("SHA-".length);
  if (namedCurve) return { kty: "EC", crv: namedCurve, alg: namedCurve.replace("P-", "ES") };
  if (name === "Ed25519") return { kty: "OKP", crv: name, alg: name };
  if (name === "HMAC") return { kty: "oct", alg: `HS${bits}` };
  return { kty: "RSA", alg: name === "RSA-PSS" ? `PS${bits}` : `RS${bits}` };
}

/** @type {(jwk: Jwk, algorithm: Algorithm, extractable: unknown, usages: string[]) => void} */
export function checkJwk(jwk, algorithm, extractable, usages) {
  const labels = labelsOf(algorithm);
  const { kty, crv, alg = labels.alg, use = "sig", key_ops: operations = usages, ext } = jwk;
  /** @type {Jwk} */
  const given = { kty, crv, alg: alg === "EdDSA" ? "Ed25519" : alg };
  for (const [name, label] of Object.entries(labels)) {
    if (given[name] !== label) throw invalid(`its \`${name}\` must be "${label}"`);
  }
  if (use !== "sig" && usages.length > 0) throw invalid('its `use` must be "sig"');
  if (!Array.isArray(operations) || usages.some((usage) => !operations.includes(usage))) {
    throw invalid(`its \`key_ops\` must include ${usages.join(" and ")}`);
  }
  if (ext === false && extractable) throw invalid("its `ext` forbids an extractable key");
}

/** @type {(jwk: Jwk, algorithm: Algorithm) => Material} */
export function readJwk(jwk, algorithm) {
  if (algorithm.name === "HMAC") return readMaterial(algorithm, "raw", decode(jwk, "k"));
  if (kindOf(algorithm) === "RSA") {
    if (jwk.d !== undefined) throw lacksPrivateRsa();
    return readMaterial(algorithm, "modulus", decode(jwk, "n"), decode(jwk, "e"));
  }
  const { namedCurve: curve } = algorithm;
  const read = (/** @type {string} */ name) => (curve ? fitToCurve(decode(jwk, name), curve) : decode(jwk, name));
  const point = curve ? Uint8Array.of(UNCOMPRESSED, ...read("x"), ...read("y")) : read("x");
  if (jwk.d === undefined) return readMaterial(algorithm, "raw", point);
  const material = readMaterial(algorithm, "private", read("d"));
  if (native.writeKey(material.handle, "raw").toHex() !== point.toHex())
    throw invalid("its `d` belongs to another key");
  return material;
}

/**
 * Gives a number the length of its curve's numbers. Some issuers leave out leading zeros, or add one for the sign.
 * @type {(number: Uint8Array, curve: string) => Uint8Array}
 */
function fitToCurve(number, curve) {
  const length = Number(curve.slice("P-".length)) / 8;
  while (number.length > length && number[0] === 0) number = number.subarray(1);
  if (number.length > length) throw invalid(`its numbers must have ${length} bytes`);
  return Uint8Array.of(...new Uint8Array(length - number.length), ...number);
}

/** @type {(key: Slots) => Jwk} */
export function writeJwk({ handle, type, algorithm, extractable, usages }) {
  const part = (/** @type {import("./native.js").Format} */ format) => encode(native.writeKey(handle, format));
  /** @type {Jwk} */
  const jwk = { key_ops: [...usages], ext: extractable, ...labelsOf(algorithm) };
  if (jwk.kty === "oct") return { ...jwk, k: part("raw") };
  if (jwk.kty === "RSA") return { ...jwk, n: part("modulus"), e: part("exponent") };
  if (type === "private") jwk.d = part("private");
  if (jwk.kty === "OKP") return { ...jwk, x: part("raw") };
  // A key of ECDSA can sign with any hash.
  delete jwk.alg;
  const point = native.writeKey(handle, "raw").subarray(1);
  return { ...jwk, x: encode(point.subarray(0, point.length / 2)), y: encode(point.subarray(point.length / 2)) };
}

/** @type {(bytes: Uint8Array) => string} */
const encode = (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true });

/** Reads both alphabets of base64, as Node.js does. @type {(jwk: Jwk, name: string) => Uint8Array} */
function decode(jwk, name) {
  try {
    return Uint8Array.fromBase64(/** @type {string} */ (jwk[name]).replaceAll("-", "+").replaceAll("_", "/"));
  } catch {
    throw invalid(`its \`${name}\` must be a text in base64url`);
  }
}
