// `crypto.subtle` of the Web Cryptography API: hashes and signatures, as packages such as jose use them for tokens.

import { toBytes } from "../webidl.js";
import { hashName, keyAlgorithm, kindOf, lacksMethod, lacksPrivateRsa, signatureName } from "./algorithms.js";
import { checkJwk, readJwk, writeJwk } from "./jwk.js";
import { createKey, readMaterial, slotsOf } from "./key.js";
import { native } from "./native.js";

/** @import { Algorithm, Given } from "./algorithms.js" */
/** @import { CryptoKey } from "./key.js" */
/** @typedef {"raw" | "spki" | "pkcs8" | "jwk"} Format */

export const subtle = {
  /** @type {(algorithm: Given, data: unknown) => Promise<ArrayBufferLike>} */
  async digest(algorithm, data) {
    return native.digest(hashName(algorithm), toBytes(data)).buffer;
  },

  /** @type {(algorithm: Given, key: CryptoKey, data: unknown) => Promise<ArrayBufferLike>} */
  async sign(algorithm, key, data) {
    const { handle, hash } = useKey(algorithm, key, "sign");
    return native.sign(hash, toBytes(data), handle).buffer;
  },

  /** @type {(algorithm: Given, key: CryptoKey, signature: unknown, data: unknown) => Promise<boolean>} */
  async verify(algorithm, key, signature, data) {
    const { handle, hash, saltBytes } = useKey(algorithm, key, "verify");
    return native.verify(hash, toBytes(data), handle, toBytes(signature), saltBytes);
  },

  /**
   * @type {(format: Format, data: unknown, given: Given, extractable: boolean, usages: string[]) => Promise<CryptoKey>}
   */
  async importKey(format, data, given, extractable, usages) {
    const [algorithm, uses] = [keyAlgorithm(given), listUsages(usages)];
    checkFormat(format, algorithm);
    if (format === "pkcs8" && kindOf(algorithm) === "RSA") throw lacksPrivateRsa();
    if (format !== "jwk")
      return createKey(readMaterial(algorithm, format, toBytes(data)), algorithm, extractable, uses);
    if (typeof data !== "object") throw new TypeError("a JWK is an object. JSON.parse(text) makes one of a text");
    checkJwk(Object(data), algorithm, extractable, uses);
    return createKey(readJwk(Object(data), algorithm), algorithm, extractable, uses);
  },

  /** @type {(format: Format, key: CryptoKey) => Promise<object>} */
  async exportKey(format, key) {
    const slots = slotsOf(key);
    if (!slots.extractable) throw denied("the key isn't extractable");
    checkFormat(format, slots.algorithm);
    if (format === "jwk") return writeJwk(slots);
    if ((format === "pkcs8") !== (slots.type === "private"))
      throw denied(`a ${slots.type} key has no format "${format}"`);
    return native.writeKey(slots.handle, format).buffer;
  },

  /** @type {(given: Given, extractable: boolean, usages: string[]) => Promise<object>} */
  async generateKey(given, extractable, usages) {
    const [algorithm, uses] = [keyAlgorithm(given), listUsages(usages)];
    const { name, hash, namedCurve, length } = algorithm;
    if (kindOf(algorithm) === "RSA") throw lacksPrivateRsa();
    if (name === "HMAC") {
      const blockBits = hash?.name === "SHA-384" || hash?.name === "SHA-512" ? 1024 : 512;
      const secret = native.randomBytes((length ?? blockBits) / 8);
      return createKey(readMaterial(algorithm, "raw", secret), algorithm, extractable, uses);
    }
    // A number that isn't below the order of the curve is no key.
    let handle;
    while (!handle)
      handle = native.readKey(kindOf(algorithm), "private", native.randomBytes(namedCurve === "P-384" ? 48 : 32));
    const { verify = [], other = [] } = Object.groupBy(uses, (usage) => (usage === "verify" ? usage : "other"));
    return {
      publicKey: createKey(readMaterial(algorithm, "raw", native.writeKey(handle, "raw")), algorithm, true, verify),
      privateKey: createKey({ handle, type: "private" }, algorithm, extractable, other),
    };
  },
};

for (const name of ["decrypt", "deriveBits", "deriveKey", "encrypt", "unwrapKey", "wrapKey"]) {
  Reflect.set(subtle, name, () => Promise.reject(lacksMethod(`${name}()`)));
}

/** @type {(message: string) => Error} */
const denied = (message) => new DOMException(message, "InvalidAccessError");

/** @type {(usages: Iterable<string>) => string[]} */
function listUsages(usages) {
  if (typeof usages === "object") return [...usages];
  throw new TypeError('the last argument must list the usages of the key, such as ["verify"]');
}

/** @type {(format: string, algorithm: Algorithm) => void} */
function checkFormat(format, algorithm) {
  if (!["raw", "spki", "pkcs8", "jwk"].includes(format)) {
    throw new TypeError('the format of a key must be "raw", "spki", "pkcs8" or "jwk"');
  }
  if (format !== "jwk" && kindOf(algorithm) === (format === "raw" ? "RSA" : "HMAC")) {
    throw new DOMException(`keys of ${algorithm.name} have no format "${format}"`, "NotSupportedError");
  }
}

/**
 * Checks that a key may sign or verify with an algorithm, and returns the arguments for the engine.
 * @type {(given: Given, key: CryptoKey, usage: string) => {handle: object, hash: string, saltBytes?: number}}
 */
function useKey(given, key, usage) {
  const [name, { handle, algorithm, usages }] = [signatureName(given), slotsOf(key)];
  // ECDSA takes its hash from the call, and Ed25519 always uses SHA-512.
  const hash = name === "ECDSA" ? hashName(Object(given).hash) : (algorithm.hash?.name ?? "SHA-512");
  const saltBytes = name === "RSA-PSS" ? Number(Object(given).saltLength) : undefined;
  if (saltBytes !== undefined && !(saltBytes >= 0)) throw new TypeError("RSA-PSS needs a `saltLength`, in bytes");
  if (name !== algorithm.name) throw denied(`the key is one of ${algorithm.name}, and not of ${name}`);
  if (!usages.includes(usage)) throw denied(`the usages of the key don't include "${usage}"`);
  return { handle, hash, saltBytes };
}
