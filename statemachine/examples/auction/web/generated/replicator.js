/**
 * Calls a replicated service over HTTP. It runs in browsers and in Node.js 20 or later, and has no dependencies.
 *
 * Each call has a key. If no response arrives, the call is repeated with the same key at another node, and the cluster
 * executes it only once. The silent node may just be slow, so its answer still counts.
 */

import { Connection } from "./connection.js";
import { Endpoints } from "./endpoints.js";
import { Events } from "./events.js";
import { exchange, SILENCE_MS, UPLOAD_BYTES_PER_MS } from "./exchange.js";
import { stringify } from "./json.js";
import { onLogout } from "./logouts.js";
import "./stream.js"; // Browsers load these modules earlier if they are named here.
import { subscriptionKey } from "./subscriptions.js";
import "./tabs.js";

export { Events };

/** The error that a method has returned. The call has changed nothing. */
export class Refused extends Error {
  /** @param {unknown} error */
  constructor(error) {
    super(typeof error === "string" ? error : stringify(error));
    this.name = "Refused";
    this.error = error;
  }
}

/**
 * No node has responded in time. The call may have been executed, or may be executed later. Repeat it with the same
 * `key` to get its result. An automatic key can be repeated for two minutes, and a key of your own for a day.
 */
export class Unanswered extends Error {
  /** @param {string} key @param {string} why */
  constructor(key, why) {
    super(`no node has answered in time: ${why}`);
    this.name = "Unanswered";
    this.key = key;
  }
}

/** A call with this key has succeeded, but its result isn't available, for example after a logout. Don't repeat it. */
export class AlreadyExecuted extends Error {
  name = "AlreadyExecuted";
}

/** The beginning of `invalid` in the answer that stands for `AlreadyExecuted`. */
const KEY_SPENT = "a call with this idempotency key was executed already";
/** Pause before a request is sent to the next node. */
const PAUSE_MS = 50;
/** HTTP statuses after which another node or a later attempt may succeed. */
const NO_ANSWER = new Set([429, 502, 503, 504]);
/**
 * The most silent requests that stay open at a node. Browsers have six connections to it, and need some for new
 * attempts.
 */
const KEPT_MAX = typeof document === "undefined" ? Infinity : 2;

/** A request to one node. @typedef {{ endpoint: string, isSilent: boolean }} Attempt */

/** The attempts of all calls that stay open although their node is or was silent. @type {Set<Attempt>} */
const kept = new Set();

/** Creates a key for a call. Store it to repeat the call after the page was reloaded. */
export function newKey() {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** How long an automatic key is sent. The cluster may forget such a key after five minutes. */
const AUTOMATIC_KEY_MS = 120_000;
const OUTDATED_KEY = "an automatic key can be repeated for only two minutes, so give such calls a key of your own";

/** Creates the key of a call that has none. With a long deadline, the call gets a key that holds for a day. */
function automaticKey(/** @type {number} */ deadline) {
  return deadline > AUTOMATIC_KEY_MS / 2 ? newKey() : `$auto:${Math.floor(Date.now() / 1_000)}:${newKey()}`;
}

/** Whether `key` is automatic, and too old to be sent. */
function isOutdated(/** @type {string} */ key) {
  return Date.now() - 1_000 * Number(/^\$auto:(\d+):/.exec(key)?.[1]) > AUTOMATIC_KEY_MS;
}

/** A client of a cluster. Every node can handle every call. */
export class Cluster {
  #options;
  #connection;
  #endpoints;
  #codec;

  /**
   * `endpoints`: client addresses of nodes, such as `127.0.0.1:7101` or `https://n1.example.org:7101`. A page that was
   * loaded from a node needs none.
   * @param {string | readonly string[]} endpoints
   * @param {import("./replicator.js").Options} options
   * @param {import("./bytes.js").BytesCodec} [codec] Only for a service with bytes.
   */
  constructor(endpoints = "", options = {}, codec = undefined) {
    this.#endpoints = new Endpoints(typeof endpoints === "string" ? endpoints.split(",") : endpoints);
    this.#options = options;
    this.#codec = codec;
    this.#connection = new Connection(this.#endpoints, this.#headers());
    if (options.onState) this.onState(options.onState);
  }

  /** Whether events arrive, and whether the page must be reloaded: see `State`. */
  get state() {
    return this.#connection.state;
  }

  /** Calls `listener` with the current state, and after each change. Returns a function that removes the listener. */
  onState(/** @type {(state: import("./replicator.js").State) => void} */ listener) {
    return this.#connection.listen(listener);
  }

  /** Executes a method exactly once. */
  call(/** @type {string} */ method, /** @type {object} */ args, /** @type {any} */ options = {}) {
    const { key = automaticKey(this.#deadline(options.deadline)), ...others } = typeof options === "string" ? { key: options } : options;
    if (isOutdated(key)) return Promise.reject(new Error(`the call may have been executed before: ${OUTDATED_KEY}`));
    return this.#ask(`call/${method}`, args, { key, ...others }, method);
  }

  /** Executes a read-only method. Its result includes all changes that were acknowledged before. */
  query(/** @type {string} */ method, /** @type {object} */ args, /** @type {any} */ options = {}) {
    return this.#ask(`query/${method}`, args, { ...options, key: "" }, method);
  }

  /**
   * Starts a live query: calls `show` with the current result, and again after each change. If the query returns an
   * error, calls `fail` with that. Returns a function that ends the live query.
   * @param {string} method @param {object} args
   * @param {(result: any, position: string) => void} show @param {(error: Error) => void} fail
   */
  watch(method, args, show, fail = (error) => console.error(`${method}: ${error.message}`)) {
    let isWatched = true;
    /** Calls a callback of the page outside of the stream, so that its errors don't break the stream. */
    const later = (/** @type {() => void} */ call) => queueMicrotask(() => isWatched && call());
    const liveQuery = {
      key: subscriptionKey(),
      request: stringify({ [method]: this.#encode(method, args) }),
      position: "",
      tag: "",
      onData: (/** @type {any} */ answer, /** @type {string} */ position) =>
        later(() => {
          let result;
          try {
            result = this.#decode(method, answer);
          } catch (error) {
            return fail(/** @type {Error} */ (error));
          }
          show(result, position);
        }),
      onError: (/** @type {Error} */ error) => later(() => fail(error)),
    };
    this.#connection.add(liveQuery);
    return () => {
      isWatched = false;
      this.#connection.remove(liveQuery);
    };
  }

  /**
   * Returns a function that executes a read-only method, with a property `watch` for live queries. `args` are fixed
   * arguments, such as `{}` for a method that takes none.
   */
  reader(/** @type {string} */ method, /** @type {object[]} */ ...args) {
    const read = (/** @type {any[]} */ ...others) => this.query(method, .../** @type {[object]} */ ([...args, ...others]));
    const watch = (/** @type {any[]} */ ...others) => this.watch(method, .../** @type {[object, () => void]} */ ([...args, ...others]));
    return Object.assign(read, { watch });
  }

  /**
   * Subscribes to the events of a topic, from now on or after the log position `after`. All events arrive in order,
   * even if the nodes are unreachable for a while.
   */
  async subscribe(/** @type {string} */ topic, after = "") {
    const events = new Events(this.#connection, topic, after, this.#codec);
    await events.begun;
    return events;
  }

  /**
   * Logs this browser in: as a new visitor, or as the user of an OpenID Connect provider's token. Returns that name.
   * Live queries restart, because their results may depend on the user.
   * @param {string} [token]
   */
  async logIn(token) {
    const user = await this.#ask("login", token === undefined ? {} : { token }, { key: "" });
    await this.#checkLoginKept();
    this.#connection.renew();
    return user;
  }

  /**
   * Throws if the page has continued at a node on another host, and the browser has dropped that node's login cookie.
   * Browsers keep the cookie only if both hosts are of one site. A script can't tell that, so this asks the node.
   */
  async #checkLoginKept() {
    const { isOwn, current, credentials } = this.#endpoints;
    if (!isOwn || new URL(current).hostname === location.hostname) return;
    const request = { headers: this.#headers(), credentials, signal: AbortSignal.timeout(SILENCE_MS) };
    const answer = await fetch(`${current}/v1/user`, request)
      .then((response) => response.json())
      .catch(() => ({})); // Without an answer, the login may well have worked.
    if (answer.ok === null) throw new Error(`this page has moved to a node on another host: open ${current} to log in`);
  }

  /** Calls `handler` when the page's user has gone, instead of reloading the page. Returns a function that removes it. */
  onLogout(/** @type {() => void} */ handler) {
    return onLogout(handler);
  }

  /** Logs this browser out, and reloads its pages: see `onLogout`. */
  async logOut() {
    await this.#ask("logout", {}, { key: "" });
    this.#connection.renew();
  }

  /** @returns {Record<string, string>} */
  #headers() {
    const { token } = this.#options;
    // Browsers set this header themselves. With it, nodes accept host names that they don't know.
    return { ...(typeof document === "undefined" && { "sec-fetch-site": "none" }), ...(token !== undefined && { authorization: `Bearer ${token}` }) };
  }

  /** Returns how long a call is repeated, in milliseconds. `own` is the call's option. */
  #deadline(/** @type {number | undefined} */ own) {
    return own ?? this.#options.deadline ?? 30_000;
  }

  #encode(/** @type {string} */ method, /** @type {object} */ args) {
    return this.#codec?.encodeArguments(method, args) ?? args;
  }

  /** Returns the value of a method's answer, or throws its error. */
  #decode(/** @type {string} */ method, /** @type {any} */ answer) {
    return valueOf(this.#codec?.decodeAnswer(method, answer) ?? answer);
  }

  /**
   * Sends a request to one node after the other until one responds, or the deadline has passed.
   * @param {string} path @param {object} args @param {any} options @param {string} method Empty for a login or logout.
   */
  async #ask(path, args, { key, deadline, signal, onPosition }, method = "") {
    const headers = { ...this.#headers(), "content-type": "application/json", heartbeats: "1", ...(key && { "idempotency-key": key }) };
    const request = { headers, body: stringify(this.#encode(method, args)), credentials: this.#endpoints.credentials };
    const end = Date.now() + this.#deadline(deadline) + request.body.length / UPLOAD_BYTES_PER_MS;
    this.#connection.look(); // Another tab may have logged in, so that the response has a user's data.
    await this.#endpoints.ready;
    const response = await race(this.#endpoints, path, request, { key, end, signal });
    if (!response.answer) throw new Error(response.why); // from a proxy
    onPosition?.(response.position);
    return this.#decode(method, response.answer);
  }
}

/**
 * Returns the first final response of any node. The next node is asked when all attempts have failed or are silent. One
 * silent attempt for each node stays open.
 * @param {Endpoints} endpoints @param {string} path @param {Parameters<typeof exchange>[1]} request
 * @param {{ key: string, end: number, signal?: AbortSignal }} options
 * @returns {Promise<import("./exchange.js").Response>}
 */
async function race(endpoints, path, request, { key, end, signal }) {
  signal?.throwIfAborted();
  /** @type {Map<Attempt, AbortController>} */
  const open = new Map();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  let [silenceMs, pausedUntil, isOver, cancel] = [SILENCE_MS, 0, false, () => {}];
  const isQuiet = () => !isOver && [...open.keys()].every(({ isSilent }) => isSilent);
  const answered = new Promise((resolve, reject) => {
    cancel = () => reject(signal?.reason);
    const moveOn = (/** @type {string} */ endpoint, /** @type {string} */ why, retryAfterMs = 0) => {
      // The random part keeps refused clients from returning all at once.
      pausedUntil = Math.max(pausedUntil, Math.min(Date.now() + retryAfterMs * (1 + Math.random() / 2), end));
      if (!isQuiet()) return;
      if (Date.now() > end) return reject(new Unanswered(key, why));
      endpoints.leave(endpoint);
      clearTimeout(timer);
      timer = setTimeout(() => isQuiet() && ask().catch(reject), Math.max(PAUSE_MS, pausedUntil - Date.now()));
    };
    const ask = async () => {
      if (isOutdated(key)) throw new Unanswered(key, OUTDATED_KEY); // The computer has slept.
      const [endpoint, abort] = [endpoints.current, new AbortController()];
      const attempt = { endpoint, isSilent: false };
      open.set(attempt, abort);
      const onLife = () => void (attempt.isSilent = false);
      const onSilence = () => {
        silenceMs *= 1.5; // The line may be slow.
        attempt.isSilent = true;
        moveOn(endpoint, "the node doesn't answer");
        const others = [...kept].filter((other) => other.endpoint === endpoint);
        if (others.length < KEPT_MAX && !others.some((other) => open.has(other))) kept.add(attempt);
        return kept.has(attempt);
      };
      const options = { silenceMs, end, signal: abort.signal, onSilence, onLife };
      const response = await exchange(`${endpoint}/v1/${path}`, request, options)
        .catch((error) => {
          // These two errors mean that no complete response has arrived. Others are bugs.
          if (!(error instanceof TypeError || error instanceof DOMException)) throw error;
          return { why: error.message, status: 503, retryAfterMs: 0 };
        })
        .finally(() => (open.delete(attempt), kept.delete(attempt)));
      if (NO_ANSWER.has(response.status)) moveOn(endpoint, response.why, response.retryAfterMs);
      else resolve(response);
    };
    ask().catch(reject);
  });
  signal?.addEventListener("abort", cancel);
  try {
    return await answered;
  } finally {
    isOver = true;
    clearTimeout(timer);
    signal?.removeEventListener("abort", cancel);
    for (const abort of open.values()) abort.abort();
  }
}

/** Returns the value of an answer, or throws its error. */
function valueOf(/** @type {any} */ answer) {
  if ("ok" in answer) return answer.ok;
  if ("error" in answer) throw new Refused(answer.error);
  if (String(answer.invalid).startsWith(KEY_SPENT)) throw new AlreadyExecuted(answer.invalid);
  throw new Error(answer.invalid ?? answer.failed?.message ?? stringify(answer));
}
