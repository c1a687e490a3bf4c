/**
 * The connection of a page to the cluster: the subscriptions and live queries of all its tabs, which share one event
 * stream.
 *
 * When the stream breaks, for example because a node has failed, the leader tab reconnects to the next node with
 * exponential backoff, and resumes after the last event. It never gives up.
 */

import { answerOf, firstLine } from "./exchange.js";
import { UserWatch } from "./logouts.js";
import { readStream, StreamRefused } from "./stream.js";
import { deliver, isMissed, MISSED, oldest, subscriptionKey } from "./subscriptions.js";
import { Tabs } from "./tabs.js";

/** @typedef {import("./subscriptions.js").Subscription} Subscription */
/** @typedef {import("./subscriptions.js").Message} Message */
/** @typedef {import("./subscriptions.js").Refusal} Refusal */

/** Bounds of the backoff between reconnects. */
const DELAY_MIN_MS = 50;
const DELAY_MAX_MS = 10_000;
/** How long a page may have no stream before its state becomes `offline`. A failover takes less time. */
const OFFLINE_AFTER_MS = 3_000;
/** How often each tab sends its subscriptions to the leader tab, which forgets a tab after three missed times. */
const RESEND_MS = 60_000;
/** Abort reason: the stream no longer fits the subscriptions or the login. It is replaced without a backoff. */
const CHANGED = "the subscriptions have changed";

/** A random text that changes with each login and logout of this browser. */
const loginMark = () => /replicator-login-changed=(\w+)/.exec(globalThis.document?.cookie ?? "")?.[1];

/** The connection of a tab to the cluster. */
export class Connection {
  /** @type {Set<Subscription>} */
  #subscriptions = new Set();
  /** @type {Set<(state: string) => void>} */
  #listeners = new Set();
  /**
   * In the leader tab: the subscriptions of each other tab, and when that tab last sent them.
   * @type {Map<string, { subscriptions: Subscription[], sentAt: number }>}
   */
  #followers = new Map();
  /** Random id of this tab. */
  #tab = subscriptionKey();
  /** The tabs of the page. Undefined in Node.js. @type {Tabs | undefined} */
  #tabs;
  #isStarted = false;
  /** Whether this tab reads the stream. */
  #isLeader = false;
  /**
   * What the current stream was opened for: copies of the subscriptions and their keys, the live queries, and the log
   * position of each topic.
   * @type {{ subscriptions: Subscription[], keys: string[], requests: string[], positions: Record<string, string> }}
   */
  #stream = { subscriptions: [], keys: [], requests: [], positions: {} };
  #abort = new AbortController();
  /** Ends the current backoff, and reconnects at once. */
  #wake = () => {};
  /** The last message about the active module and the nodes. @type {Message | undefined} */
  #cluster;
  /** The id of the page that this document was loaded from. @type {string | undefined} */
  #page;
  #login = loginMark();
  #user = new UserWatch({ restart: () => this.receive({ isRenewed: true }), detour: () => this.endpoints.detour });
  /** The live query for the account that this browser is logged in to. A service without accounts rejects it. */
  #account = {
    key: subscriptionKey(),
    request: JSON.stringify({ $account: { user: {} } }),
    position: "",
    tag: "",
    onData: (/** @type {any} */ answer) => "ok" in answer && this.#user.seeAccount(answer.ok),
  };
  /** In the leader tab: the host name of the node that sends the stream. */
  #host = "";
  #isOnline = true;
  #needsReload = false;
  /** The state that the listeners were last called with. */
  #reportedState = "online";

  /** @param {import("./endpoints.js").Endpoints} endpoints @param {Record<string, string>} headers */
  constructor(endpoints, headers) {
    this.endpoints = endpoints;
    this.headers = headers;
    this.#watchLogin();
  }

  get state() {
    return this.#needsReload ? "reload needed" : this.#isOnline ? "online" : "offline";
  }

  listen(/** @type {(state: any) => void} */ listener) {
    this.#listeners.add(listener);
    void this.#start();
    listener(this.state);
    return () => void this.#listeners.delete(listener);
  }

  add(/** @type {Subscription} */ subscription) {
    this.#subscriptions.add(subscription);
    void this.#start();
    this.#syncSubscriptions();
  }

  remove(/** @type {Subscription} */ subscription) {
    this.#subscriptions.delete(subscription);
    this.#syncSubscriptions();
  }

  /** Reopens the stream after a login or logout, in all tabs, because live queries may have other results now. */
  renew() {
    this.#tabs?.post({ isRenewed: true });
    this.receive({ isRenewed: true });
  }

  /** Keeps a stream open while this browser is logged in, because only the stream shows that the cluster ends the login. */
  #watchLogin() {
    if (this.#login && !this.#subscriptions.has(this.#account)) this.add(this.#account);
  }

  /** Starts to read the stream, or to receive its messages from the leader tab. */
  async #start() {
    if (this.#isStarted) return;
    this.#isStarted = true;
    await this.endpoints.ready;
    if (typeof document === "undefined") return this.lead(new AbortController().signal);
    // 4 is the version of the messages between tabs. Tabs with different versions don't share a stream.
    this.#tabs = new Tabs(`replicator 4 ${this.endpoints.name} ${this.headers.authorization ?? ""}`, this);
    this.#tabs.start();
    setInterval(() => this.#syncSubscriptions(), RESEND_MS);
    addEventListener("focus", () => this.#wake());
  }

  /** Reopens the stream after a login or logout that a link or form has sent, and not this client. */
  look() {
    if (this.#login !== loginMark()) this.renew();
  }

  /** Replaces the stream, because it may be dead, or this tab may have missed messages. */
  comeBack() {
    if (this.#isLeader) this.#reopen();
    else this.#syncSubscriptions({ isBack: true });
  }

  leave() {
    this.#tabs?.post({ tab: this.#tab, subscriptions: [] });
  }

  /** Handles a message from another tab, or from this one. */
  receive(/** @type {any} */ { tab, subscriptions, isBack, isNewLeader, message, isOnline, refusal, isRenewed, anonymousAt }) {
    if (isRenewed) {
      const before = this.#login;
      this.#login = loginMark();
      if (before && !this.#login) this.#user.seeLogout();
      this.#watchLogin();
      // With new keys, the live queries ignore results from the old stream.
      for (const one of this.#subscriptions) if ("request" in one) Object.assign(one, { key: subscriptionKey(), position: "", tag: "" });
      this.#isLeader ? this.#reopen() : this.#syncSubscriptions();
    }
    if (subscriptions && this.#isLeader) this.#follow(tab, subscriptions, isBack);
    if (isNewLeader) this.#syncSubscriptions();
    if (message) this.#handleStreamMessage(message);
    if (anonymousAt) this.#user.seeCaller(anonymousAt, null);
    if (refusal) this.#endSubscriptions(refusal);
    if (isOnline !== undefined) this.#change(() => (this.#isOnline = isOnline));
  }

  /** In the leader tab: stores the subscriptions of another tab. */
  #follow(/** @type {string} */ tab, /** @type {Subscription[]} */ subscriptions, /** @type {boolean} */ isBack) {
    // The log positions that a tab sends don't include the messages that are on their way to it. So the leader tab goes
    // by its own copy, unless the other tab may have missed messages.
    const known = new Map(this.#followers.get(tab)?.subscriptions.map((one) => [one.key, one]));
    const current = subscriptions.map((one) => (isBack ? one : (known.get(one.key) ?? one)));
    if (current.length > 0) this.#followers.set(tab, { subscriptions: current, sentAt: Date.now() });
    else this.#followers.delete(tab);
    this.#tabs?.post({ isOnline: this.#isOnline }); // Shows that this tab isn't frozen.
    if (this.#cluster) this.#broadcast({ message: this.#cluster });
    this.look();
    if (isBack) this.#reopen();
    else this.#syncSubscriptions();
  }

  /** Sends this tab's subscriptions to the leader tab. In the leader tab, replaces a stream that no longer fits. */
  #syncSubscriptions({ isBack = false } = {}) {
    if (!this.#isLeader) {
      const subscriptions = JSON.parse(JSON.stringify([...this.#subscriptions])); // without callbacks, which can't be sent
      this.#tabs?.post({ tab: this.#tab, subscriptions, isBack });
    } else if (!this.#isWanted() || this.#isOutdated()) {
      this.#reopen();
    }
  }

  #reopen() {
    this.#abort.abort(CHANGED);
    this.#wake();
  }

  /** Returns the subscriptions of all tabs, after forgetting tabs that no longer send theirs. */
  #allSubscriptions() {
    for (const [tab, { sentAt }] of this.#followers) if (Date.now() - sentAt > 3 * RESEND_MS) this.#followers.delete(tab);
    return [...this.#subscriptions, ...[...this.#followers.values()].flatMap(({ subscriptions }) => subscriptions)];
  }

  /**
   * Whether the stream lacks a subscription, or has a live query that no tab needs any more. Unneeded topics may stay:
   * events cost less than results.
   */
  #isOutdated() {
    const subscriptions = this.#allSubscriptions();
    const requests = new Set(subscriptions.map((one) => ("request" in one ? one.request : "")));
    return subscriptions.some(({ key }) => !this.#stream.keys.includes(key)) || this.#stream.requests.some((request) => !requests.has(request));
  }

  /** Whether the stream has a purpose. In Node.js, an open stream without one would keep the process running. */
  #isWanted() {
    return this.#tabs !== undefined || this.#subscriptions.size > 0 || this.#listeners.size > 0;
  }

  /** Reads the stream, and reconnects whenever it breaks, until another tab becomes the leader. */
  async lead(/** @type {AbortSignal} */ signal) {
    this.#isLeader = true;
    signal.addEventListener("abort", () => {
      this.#isLeader = false;
      this.#reopen();
    });
    this.#tabs?.post({ isNewLeader: true });
    let [delay, patienceMs] = [DELAY_MIN_MS, 0];
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let offline;
    while (!signal.aborted && this.#isWanted()) {
      const endpoint = this.endpoints.current;
      const abort = (this.#abort = new AbortController());
      offline ??= setTimeout(() => this.#broadcast({ isOnline: false }), OFFLINE_AFTER_MS);
      const began = Date.now();
      try {
        this.#host = new URL(endpoint).hostname;
        for await (const message of readStream(`${endpoint}/v1/watch`, this.#request(), abort, Math.max(delay, patienceMs))) {
          if (offline) this.#broadcast({ isOnline: true });
          clearTimeout(offline);
          [offline, delay, patienceMs] = [undefined, DELAY_MIN_MS, 0];
          this.#handleNodeMessage(message);
        }
      } catch (error) {
        if (error instanceof StreamRefused) this.#handleRefusal(error);
      }
      if (abort.signal.reason === CHANGED) continue;
      // If the stream didn't open, the cluster may be slow: the next node gets as much longer as this one has taken.
      if (offline) patienceMs = Math.max(patienceMs, Math.min(Date.now() - began, DELAY_MAX_MS));
      this.endpoints.leave(endpoint); // The node may be running, but disconnected from the others.
      this.#tabs?.post({}); // Shows the other tabs that this one isn't frozen.
      await new Promise((resolve) => {
        const timer = setTimeout(resolve, delay * (0.5 + Math.random()));
        this.#wake = () => resolve(clearTimeout(timer));
      });
      delay = Math.min(delay * 2, DELAY_MAX_MS);
    }
    clearTimeout(offline);
    if (!this.#tabs) this.#isLeader = this.#isStarted = false;
  }

  /** Returns the request that opens the stream. @returns {RequestInit} */
  #request() {
    const subscriptions = this.#allSubscriptions().map((one) => ({ ...one }));
    const events = subscriptions.filter((one) => "topic" in one);
    const liveQueries = subscriptions.filter((one) => "request" in one);
    const topics = [...new Set(events.map(({ topic }) => topic))];
    const positions = Object.fromEntries(topics.map((topic) => [topic, oldest(events.filter((one) => one.topic === topic))]));
    const requests = [...new Set(liveQueries.map(({ request }) => request))];
    this.#stream = { subscriptions, keys: subscriptions.map(({ key }) => key), requests, positions };
    // If all tabs with this query have the same result, the node needn't send that again.
    const queries = requests.map((request) => {
      const tags = new Set(liveQueries.filter((query) => query.request === request).map(({ tag }) => tag));
      return { request, known: tags.size === 1 ? [...tags][0] : "" };
    });
    const body = JSON.stringify({ topics, positions, queries });
    const headers = { ...this.headers, "content-type": "application/json" };
    return { method: "POST", headers, body, credentials: this.endpoints.credentials };
  }

  /** Handles a message of the stream in the leader tab. */
  #handleNodeMessage(/** @type {{ position: string, kind: string, data: any }} */ { position, kind, data }) {
    const { keys, requests, subscriptions } = this.#stream;
    const request = requests[data?.query];
    if (kind !== "refused") this.#broadcast({ message: { keys, position, kind, host: this.#host, data: request ? { ...data, request } : data } });
    else if (request) this.#refuse(data.answer, subscriptions.filter((one) => "request" in one && one.request === request));
    else this.#refuseTopic(data.answer, data.topic);
  }

  /** Handles the response of a node that refuses to open the stream. */
  #handleRefusal(/** @type {StreamRefused} */ { status, message }) {
    // Another node may succeed: this one may be overloaded, or its proxy may have no route to it while it is down.
    if (status >= 500 || [404, 429].includes(status)) return;
    if (status === 401) this.#broadcast({ anonymousAt: this.#host });
    let answer = answerOf(message);
    if (!(answer?.failed?.message ?? answer?.invalid)) answer = { invalid: `status ${status}: ${firstLine(message)}` }; // from a proxy
    const { subscriptions } = this.#stream;
    const [events, liveQueries] = [subscriptions.filter((one) => "topic" in one), subscriptions.filter((one) => "request" in one)];
    this.#refuse(answer, events, liveQueries);
  }

  #refuseTopic(/** @type {any} */ answer, /** @type {string} */ topic) {
    const refused = this.#stream.subscriptions.filter((one) => "topic" in one && one.topic === topic);
    // If the oldest events are gone, the tabs that have seen newer ones continue, with a new stream.
    const ended = refused.filter(({ position }) => !isMissed(answer) || position === this.#stream.positions[topic]);
    this.#refuse(answer, ended);
    if (ended.length < refused.length) this.#reopen();
  }

  /** Ends subscriptions in all tabs, with the node's reason. The live queries in `failed` get the reason, and wait. */
  #refuse(/** @type {any} */ answer, /** @type {Subscription[]} */ ended, /** @type {Subscription[]} */ failed = []) {
    const why = isMissed(answer) ? MISSED : (answer.failed?.message ?? answer.invalid);
    const keys = (/** @type {Subscription[]} */ subscriptions) => subscriptions.map(({ key }) => key);
    this.#broadcast({ refusal: { ended: keys(ended), failed: keys(failed), why, isMissed: isMissed(answer) } });
  }

  /** Handles a message in this tab, and sends it to all others. */
  #broadcast(/** @type {{ message?: Message, refusal?: Refusal, isOnline?: boolean, anonymousAt?: string }} */ content) {
    // Updates what the leader tab has stored for the other tabs.
    const { message, refusal } = content;
    for (const follower of this.#followers.values()) {
      if (message) for (const one of follower.subscriptions) deliver(one, message);
      if (refusal) follower.subscriptions = follower.subscriptions.filter(({ key }) => !refusal.ended.includes(key));
    }
    this.#tabs?.post(content);
    this.receive(content);
  }

  #handleStreamMessage(/** @type {Message} */ message) {
    if (message.kind === "cluster") {
      this.#cluster = message;
      const { page, nodes, user } = message.data;
      this.#user.seeCaller(message.host, user);
      this.endpoints.learn(nodes);
      this.#page ??= this.endpoints.page ?? page;
      this.#change(() => (this.#needsReload ||= this.endpoints.isOwn && page !== null && page !== this.#page));
    }
    for (const subscription of this.#subscriptions) deliver(subscription, message);
  }

  #endSubscriptions(/** @type {Refusal} */ { ended, failed, why, isMissed }) {
    for (const one of this.#subscriptions) {
      const isEnded = ended.includes(one.key);
      if (isEnded) this.#subscriptions.delete(one);
      else if (!failed.includes(one.key) || !("tag" in one) || one.tag === why) continue;
      else one.tag = why; // so that the page gets the error only once
      one.onError?.(new Error(why));
    }
    if (isMissed) this.#change(() => (this.#needsReload = true));
  }

  /** Makes a change, and calls the listeners if the state is another one afterwards. */
  #change(/** @type {() => void} */ change) {
    change();
    if (this.#reportedState === this.state) return;
    this.#reportedState = this.state;
    for (const listener of this.#listeners) listener(this.state);
  }
}
