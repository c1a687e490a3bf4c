/**
 * Accounts with passwords, for pages of a service with `#[service(accounts = …)]`.
 *
 * The browser derives an Ed25519 key pair from the password, and the cluster stores only the public key. So the
 * password never leaves the browser, and nobody can log in with the stored data.
 */

import { changeLogin } from "./logouts.js";
import { Refused } from "./replicator.js";

/**
 * PBKDF2 iterations for new passwords. They take a fraction of a second, and make guessing expensive. Existing
 * passwords keep their number, which is stored with the salt.
 */
const ROUNDS = 300_000;
const PASSWORD_LENGTH_MIN = 8;
/** The refusal of a request that was only tried, and that the service would accept. */
const WOULD_SUCCEED = "the request would succeed";
/** Header of an Ed25519 private key in PKCS #8 format (RFC 8410, section 7). The 32 bytes of the key follow it. */
const PKCS8 = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

const bytes = (/** @type {string} */ text) => new TextEncoder().encode(text);
const hex = (/** @type {Iterable<number>} */ all) => Array.from(all, (byte) => byte.toString(16).padStart(2, "0")).join("");

export class Accounts {
  #cluster;
  /** Resolves when the last logout has ended. Logins wait for it, because its response deletes the login cookie. */
  #loggedOut = Promise.resolve();

  /** @param {{ cluster: import("./replicator.js").Cluster }} service */
  constructor({ cluster }) {
    this.#cluster = cluster;
  }

  /**
   * Calls `show` with the name of the account that is logged in, or null if none is: now, and after each change.
   * Returns a function that ends this.
   */
  watch(/** @type {(name: string | null) => void} */ show) {
    return this.#cluster.watch("$account", { name: {} }, show);
  }

  /** Creates an account, and logs in to it. */
  async signUp(/** @type {string} */ name, /** @type {string} */ password) {
    const { stored } = await newPassword(password);
    await this.#logInBy((execute) => execute({ sign_up: { name, password: stored, device: device() } }));
  }

  async logIn(/** @type {string} */ name, /** @type {string} */ password) {
    const keys = (/** @type {string} */ salt) => derivedKeys(password, salt);
    const request = (/** @type {string} */ signature) => ({ log_in: { name, device: device(), signature } });
    await this.#logInBy((execute) => this.#sign("log in", name, keys, request, execute));
  }

  logOut() {
    return this.#logOutAfter(this.#execute({ log_out: {} }));
  }

  /** Changes the password of the logged-in account, and ends its other logins. */
  async changePassword(/** @type {string} */ old, /** @type {string} */ next) {
    const { stored } = await newPassword(next);
    const keys = (/** @type {string} */ salt) => derivedKeys(old, salt);
    await this.#sign(`change password to ${stored.key}`, null, keys, (signature) => ({ change_password: { password: stored, signature } }));
  }

  /** Sets a new password with a one-time code from the service, ends all logins of the account, and logs in. */
  async setPassword(/** @type {string} */ name, /** @type {string} */ code, /** @type {string} */ password) {
    const { stored } = await newPassword(password);
    const request = (/** @type {string} */ signature) => ({ set_password: { name, password: stored, signature, device: device() } });
    await this.#logInBy((execute) => this.#sign(`set password to ${stored.key}`, name, () => keysOfCode(code), request, execute));
  }

  /** Deletes the logged-in account. */
  delete(/** @type {string} */ password) {
    const keys = (/** @type {string} */ salt) => derivedKeys(password, salt);
    return this.#logOutAfter(this.#sign("delete", null, keys, (signature) => ({ delete: { signature } })));
  }

  /** Returns the logins of the account, one for each browser. */
  logins() {
    return this.#cluster.query("$account", { logins: {} });
  }

  /** Ends a login. `login` is the id from `logins`. */
  async endLogin(/** @type {string} */ login) {
    await this.#execute({ log_out: { login } });
  }

  /**
   * Gives the browser a new login secret, as somebody else may know the old one, and logs in by `attempt`. A browser that
   * is logged in first tries the attempt, so that it stays logged in if the attempt fails.
   * @param {(execute: (request: object) => Promise<unknown>) => Promise<unknown>} attempt
   */
  async #logInBy(attempt) {
    await this.#loggedOut;
    await changeLogin(async () => {
      if (await this.#cluster.query("$account", { name: {} }).catch(() => null)) {
        await attempt((request) => this.#try(request));
        await this.#execute({ log_out: {} }).catch(() => {}); // The login may have ended meanwhile.
      }
      await this.#cluster.logIn();
      await attempt((request) => this.#execute(request));
    });
  }

  /** Throws the refusal that `request` would get, and changes nothing. */
  async #try(/** @type {object} */ request) {
    await this.#execute({ try: request }).catch((error) => {
      if (!(error instanceof Refused) || error.error !== WOULD_SUCCEED) throw error;
    });
  }

  /** Logs out the browser after the request that ends the login to the account. */
  #logOutAfter(/** @type {Promise<unknown>} */ request) {
    const loggedOut = changeLogin(() => request.then(() => this.#cluster.logOut()));
    this.#loggedOut = loggedOut.catch(() => {});
    return loggedOut;
  }

  #execute(/** @type {object} */ request) {
    return this.#cluster.call("$account", request);
  }

  /**
   * Signs a request with the private key of a password or code, and executes it. The signature covers a challenge, which
   * changes whenever a login of the account ends. If that happens in between, signs again with the new challenge.
   * `keys` derives the key pair, and gets the salt of the account's password.
   * @param {string} action @param {string | null} name @param {(salt: string) => Promise<{ secret: CryptoKey }>} keys
   * @param {(signature: string) => object} request @param {(request: object) => Promise<unknown>} execute
   */
  async #sign(action, name, keys, request, execute = (request) => this.#execute(request)) {
    const query = () => /** @type {Promise<any>} */ (this.#cluster.query("$account", { challenge: { name } }));
    let current = await query();
    for (;;) {
      const { secret } = await keys(current.salt);
      const signature = await crypto.subtle.sign("Ed25519", secret, bytes(`${action}\n${current.challenge}`));
      try {
        return await execute(request(hex(new Uint8Array(signature))));
      } catch (error) {
        const next = error instanceof Refused ? await query() : current;
        if (next.challenge === current.challenge) throw error;
        current = next;
      }
    }
  }
}

/** Derives the key pair of a new password, with a random salt. */
async function newPassword(/** @type {string} */ password) {
  if ([...password].length < PASSWORD_LENGTH_MIN) throw new Error(`a password has at least ${PASSWORD_LENGTH_MIN} characters`);
  const salt = `${ROUNDS} ${hex(crypto.getRandomValues(new Uint8Array(16)))}`;
  return { stored: { salt, key: (await derivedKeys(password, salt)).key } };
}

/** Derives the key pair of a password. The salt begins with the number of PBKDF2 iterations. */
async function derivedKeys(/** @type {string} */ password, /** @type {string} */ salt) {
  checkCrypto();
  const typed = await crypto.subtle.importKey("raw", bytes(password.normalize("NFKC")), "PBKDF2", false, ["deriveBits"]);
  const derivation = { name: "PBKDF2", hash: "SHA-512", salt: bytes(salt), iterations: Number.parseInt(salt, 10) };
  return keysOf(new Uint8Array(await crypto.subtle.deriveBits(derivation, typed, 256)));
}

/** Derives the key pair of a one-time code. Its 80 random bits need no salt, and no expensive derivation. */
async function keysOfCode(/** @type {string} */ code) {
  checkCrypto();
  const symbols = code.toUpperCase().replace(/[^0-9A-Z]/g, "").replaceAll("O", "0").replace(/[IL]/g, "1");
  return keysOf(new Uint8Array(await crypto.subtle.digest("SHA-512", bytes(symbols)), 0, 32));
}

function checkCrypto() {
  if (!globalThis.crypto?.subtle) throw new Error("browsers handle passwords only on pages that come by https: or from this machine");
}

/** Returns the key pair with this private key of 32 bytes. */
async function keysOf(/** @type {Uint8Array} */ seed) {
  const secret = await crypto.subtle.importKey("pkcs8", Uint8Array.of(...PKCS8, ...seed), "Ed25519", true, ["sign"]);
  const { x = "" } = await crypto.subtle.exportKey("jwk", secret); // the public key, as base64url
  const key = hex(Array.from(atob(x.replaceAll("-", "+").replaceAll("_", "/")), (char) => char.charCodeAt(0)));
  return { secret, key };
}

/** Describes this browser in the list of logins, such as "Firefox on Linux". */
function device() {
  const userAgent = globalThis.navigator?.userAgent ?? ""; // Node.js 20 has no `navigator`.
  const find = (/** @type {Record<string, RegExp>} */ names) => Object.keys(names).find((name) => names[name].test(userAgent));
  const browser = find({ Edge: /Edg/, Opera: /OPR/, Firefox: /Firefox|FxiOS/, Chrome: /Chrom|CriOS/, Safari: /Safari/ });
  const system = find({ Android: /Android/, iOS: /iPhone|iPad/, Windows: /Windows/, macOS: /Mac/, Linux: /Linux/ });
  return [browser ?? "Browser", system].filter(Boolean).join(" on ");
}
