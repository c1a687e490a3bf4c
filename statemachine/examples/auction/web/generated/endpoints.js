/** The addresses of the nodes, and which of them is the current one. */

import { SILENCE_MS } from "./exchange.js";

/** The service worker that each node serves. It keeps the page reachable if the node fails. */
const WORKER = "/replicator-worker.js";
/** Delay before the service worker is registered, so that it doesn't slow down the page. */
const WORKER_DELAY_MS = 5_000;
/** Where the browser stores the nodes' addresses, for a page that is opened while its own node is dead. */
const STORED = "replicator-nodes";

export class Endpoints {
  #at = 0;
  /** Whether this page was loaded from one of the nodes, and so can reach the others. */
  #isAtNode = false;
  /** The id of the page that this document was loaded from. @type {string | undefined} */
  page;
  /** Resolves when the address of the node that served this page is known. */
  ready = Promise.resolve();

  /** An empty `list` stands for the node that served this page. */
  constructor(/** @type {readonly string[]} */ list) {
    /** Whether the page was loaded from a node, and not from another server. */
    this.isOwn = list.every((one) => one.trim() === "");
    if (this.isOwn && typeof location === "undefined") throw new Error("name the addresses of the cluster's nodes");
    const addresses = this.isOwn ? [location.origin] : list.map((one) => one.trim().replace(/\/+$/, ""));
    this.list = addresses.map((one) => (one.includes("://") ? one : `http://${one}`));
    if (!this.isOwn) return;
    const located = this.#locate().catch(() => {});
    if (location.pathname !== "/") this.ready = located;
  }

  /** Identifies the cluster for all tabs of a page, which may learn of the other nodes at different times. */
  get name() {
    return this.isOwn ? this.list[0] : this.list.join();
  }

  /**
   * If the page was loaded from a node, sends the login cookie to all nodes with the same host name. Pages of other
   * origins have no login.
   * @returns {RequestCredentials}
   */
  get credentials() {
    return this.isOwn ? "include" : "same-origin";
  }

  get current() {
    return this.list[this.#at % this.list.length] ?? "";
  }

  /**
   * This page's URL at the current node, if its own node has failed and no service worker would answer a reload.
   * @returns {string | undefined}
   */
  get detour() {
    const [own = ""] = this.list;
    if (!this.#isAtNode || this.current === own || navigator.serviceWorker?.controller) return undefined;
    return location.href.startsWith(own) ? this.current + location.href.slice(own.length) : undefined;
  }

  /** Switches from this node to the next one, unless another call has done so already. */
  leave(/** @type {string} */ endpoint) {
    if (this.current === endpoint) this.#at += 1;
  }

  /**
   * Adds the addresses of the nodes, which a node has sent, if a known address is among them. If none is, the page was
   * loaded through a proxy, and may not reach the nodes directly.
   */
  learn(/** @type {readonly string[]} */ nodes) {
    const plain = (/** @type {string} */ node) => node.replace("//localhost:", "//127.0.0.1:");
    const known = this.list.map(plain);
    if (!this.isOwn || !nodes.some((node) => known.includes(plain(node)))) return;
    this.list = [...this.list, ...nodes.filter((node) => !known.includes(plain(node)))];
    if (!this.#isAtNode) setTimeout(() => void registerWorker().catch(() => {}), WORKER_DELAY_MS);
    this.#isAtNode = true;
  }

  /**
   * Finds the address of the node that served this page, and those of the other nodes. If a proxy serves the page below
   * a path such as `/chat/`, the node was asked for a shorter path than the browser.
   */
  async #locate() {
    const served = servedPage().catch(() => /** @type {ServedPage} */ ({ here: "", nodes: localStorage[STORED] }));
    const { here, path, page, nodes } = await served;
    const [shown, asked] = [here, path ?? here].map((one) => decodeURI(one).replace(/\/+$/, ""));
    if (shown.endsWith(asked)) this.list[0] += shown.slice(0, shown.length - asked.length);
    this.page = page;
    this.learn(nodes?.split(" ") ?? []);
    if (nodes && this.#isAtNode) localStorage[STORED] = nodes;
  }
}

/**
 * What the node has sent with this page in the header `Server-Timing`: the id of the page, the path that the node was
 * asked for, and the addresses of all nodes. `here` is the path in the browser.
 * @typedef {{ here: string, page?: string, path?: string, nodes?: string }} ServedPage
 */

/** @returns {Promise<ServedPage>} */
async function servedPage() {
  const [loaded] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType("navigation"));
  const timings = Object.fromEntries((loaded?.serverTiming ?? []).map(({ name, description }) => [name, description]));
  const worker = navigator.serviceWorker?.controller?.scriptURL;
  if (timings.path && (!worker || worker.endsWith(WORKER))) return { here: new URL(loaded.name).pathname, ...timings };
  // Some browsers hide the header on pages without `https:`. The service worker of the page may have answered with a
  // page that it had stored for another path. For a route such as `/users/ann@example.org`, nodes send the page only if
  // HTML is wanted.
  const request = { method: "HEAD", headers: { accept: "text/html" }, signal: AbortSignal.timeout(SILENCE_MS) };
  const response = await fetch(location.href, request);
  const header = response.headers.get("server-timing") ?? "";
  const sent = Object.fromEntries([...header.matchAll(/(\w+);desc="([^"]*)"/g)].map(([, name, text]) => [name, text]));
  return { here: new URL(response.url).pathname, ...sent, ...(timings.page && { page: timings.page }) };
}

/** Registers the service worker of the nodes, unless the page has one of its own. */
async function registerWorker() {
  const current = await navigator.serviceWorker?.getRegistration();
  const script = (current?.active ?? current?.waiting ?? current?.installing)?.scriptURL;
  if (!script || script.endsWith(WORKER)) await navigator.serviceWorker?.register(WORKER);
}
