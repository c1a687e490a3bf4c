// `CryptoKey`: a key of the engine, with its algorithm and with what it may be used for.

import { setTag } from "../webidl.js";
import { kindOf } from "./algorithms.js";
import { native } from "./native.js";

/** @import { Algorithm } from "./algorithms.js" */
/** @import { Format } from "./native.js" */
/** @typedef {{handle: object, type: "secret" | "public" | "private"}} Material */
/** @typedef {Material & {algorithm: Algorithm, extractable: boolean, usages: string[]}} Slots */

const USAGES = { secret: ["sign", "verify"], public: ["verify"], private: ["sign"] };
/** The argument without which the constructor throws. */
const INTERNAL = Symbol("internal");

/** @type {(key: unknown) => Slots} */
export let slotsOf;

export class CryptoKey {
  #slots;

  static {
    setTag(this);
    slotsOf = (key) => {
      if (key instanceof CryptoKey) return key.#slots;
      throw new TypeError("expected a CryptoKey. `await crypto.subtle.importKey()` makes one");
    };
  }

  /**
   * @param {symbol} internal
   * @param {Slots} slots
   */
  constructor(internal, slots) {
    if (internal !== INTERNAL) throw new TypeError("use crypto.subtle.importKey() to make a CryptoKey");
    this.#slots = slots;
  }

  get type() {
    return this.#slots.type;
  }

  get extractable() {
    return this.#slots.extractable;
  }

  get algorithm() {
    const { algorithm } = this.#slots;
    return algorithm.hash ? { ...algorithm, hash: { ...algorithm.hash } } : { ...algorithm };
  }

  get usages() {
    return [...this.#slots.usages];
  }
}

/** @type {(key: unknown) => CryptoKey} */
export const copyKey = (key) => new CryptoKey(INTERNAL, slotsOf(key));

/** @type {(material: Material, algorithm: Algorithm, extractable: unknown, usages: string[]) => CryptoKey} */
export function createKey({ handle, type }, algorithm, extractable, usages) {
  const allowed = USAGES[type];
  if (usages.some((usage) => !allowed.includes(usage)) || (usages.length === 0 && type !== "public")) {
    const message = `a ${type} key is used to ${allowed.join(" or ")}, but its usages are ${JSON.stringify(usages)}`;
    throw new DOMException(message, "SyntaxError");
  }
  return new CryptoKey(INTERNAL, {
    handle,
    type,
    algorithm: { ...algorithm, ...sizeOf(handle, algorithm) },
    extractable: Boolean(extractable),
    usages: allowed.filter((usage) => usages.includes(usage)),
  });
}

/**
 * Returns the members of `CryptoKey.algorithm` that come from the key.
 * @type {(handle: object, algorithm: Algorithm) => object}
 */
function sizeOf(handle, algorithm) {
  if (algorithm.name === "HMAC") return { length: native.writeKey(handle, "raw").length * 8 };
  if (kindOf(algorithm) !== "RSA") return {};
  const modulus = native.writeKey(handle, "modulus");
  const modulusLength = (modulus.length - 1) * 8 + 32 - Math.clz32(modulus[0]);
  return { modulusLength, publicExponent: native.writeKey(handle, "exponent") };
}

/** @type {(algorithm: Algorithm, format: Format, bytes: Uint8Array, exponent?: Uint8Array) => Material} */
export function readMaterial(algorithm, format, bytes, exponent) {
  const kind = kindOf(algorithm);
  const type = kind === "HMAC" ? "secret" : format === "pkcs8" || format === "private" ? "private" : "public";
  if (kind === "HMAC") checkSecret(bytes, algorithm);
  const handle = native.readKey(kind, format, bytes, exponent);
  if (handle) return { handle, type };
  if (native.decodeUtf8(bytes, false).includes("-----BEGIN")) {
    throw invalid(
      "it is PEM. Decode the base64 between its first and last line, or use jose's importSPKI or importPKCS8",
    );
  }
  throw invalid(`it is no ${type} ${kind} key${kind === "RSA" ? " of 1,024 to 8,192 bits" : ""} in this format`);
}

/** @type {(bytes: Uint8Array, algorithm: Algorithm) => void} */
function checkSecret(bytes, { length = bytes.length * 8 }) {
  if (bytes.length === 0) throw invalid("it is empty");
  if (length !== bytes.length * 8) throw invalid(`it has ${bytes.length * 8} bits, but its \`length\` is ${length}`);
  // Anybody who guesses the placeholder could sign with it.
  if (!native.decodeUtf8(bytes, false).includes("{secret:")) return;
  const why = "it is a placeholder, which nodes replace only in fetches. Keep the key in the configuration or a table";
  native.logOnce(`warning: crypto.subtle has refused a key: ${why}`);
  throw invalid(why);
}

/** @type {(why: string) => Error} */
export const invalid = (why) => new DOMException(`the key is invalid: ${why}`, "DataError");
