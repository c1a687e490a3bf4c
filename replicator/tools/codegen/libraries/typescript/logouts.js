/**
 * Clears a page when its user has gone: by a logout in any tab, or because the cluster has ended the login. Only a reload
 * is sure to remove the user's data, so that is the default. All clients of a page share the state of this module.
 */

/** The page's functions that replace the reload. @type {Set<() => void>} */
const handlers = new Set();
/** The number of logins and logouts that are in flight. A reload would cut them short. */
let changes = 0;
/**
 * `restart` gets the results of a client's live queries again, after a handler has cleared them. `detour` returns the URL
 * to load instead of a reload, if the page's own node has failed.
 * @typedef {{ restart: () => void, detour: () => string | undefined }} Client
 */

/** The clients whose user has gone. @type {Set<Client>} */
const pending = new Set();

/** Calls `handler` instead of reloading the page. Returns a function that removes it. */
export function onLogout(/** @type {() => void} */ handler) {
  handlers.add(handler);
  return () => void handlers.delete(handler);
}

/**
 * Runs a login or logout of several requests, and doesn't clear the page before its end.
 * @template T @param {() => Promise<T>} change @returns {Promise<T>}
 */
export async function changeLogin(change) {
  changes += 1;
  try {
    return await change();
  } finally {
    changes -= 1;
    clearPage();
  }
}

function clearPage() {
  if (changes > 0 || pending.size === 0 || typeof document === "undefined") return;
  const clients = [...pending];
  pending.clear();
  if (handlers.size === 0) return reload(clients);
  try {
    for (const handler of handlers) handler();
  } catch (error) {
    console.error(error);
    return reload(clients);
  }
  for (const client of clients) client.restart();
}

function reload(/** @type {Client[]} */ clients) {
  const detour = clients.map((client) => client.detour()).find(Boolean);
  const load = () => (detour ? location.replace(detour) : location.reload());
  document.documentElement.style.setProperty("display", "none", "important"); // The reload may take long.
  // A router's navigation can cancel the reload. After a navigation to another page, the browser can show this one again.
  for (const event of ["hashchange", "pageshow"]) addEventListener(event, load);
  load();
}

/** Follows who a client's user is, and clears the page when that user has gone. */
export class UserWatch {
  /**
   * What the nodes have last reported, for each host name: a browser may send its cookies only to some hosts.
   * `caller` is the user of the cookie or token, and `account` is the user of the account that it is logged in to.
   * @type {Map<string, { caller?: string | null, account?: string | null }>}
   */
  #seen = new Map();
  /** The host name of the node that sends the stream. */
  #host = "";
  #client;

  constructor(/** @type {Client} */ client) {
    this.#client = client;
  }

  /** Notes whom the node at `host` takes for the caller. Nodes before 0.9 don't say it. */
  seeCaller(/** @type {string} */ host, /** @type {string | null | undefined} */ caller) {
    this.#host = host;
    if (caller === undefined) return;
    // Each login replaces a login secret, whose owner is then still the same person.
    const isLogin = caller !== null && this.#seen.get(host)?.caller?.startsWith("login:");
    this.#see("caller", caller, !isLogin);
  }

  seeAccount(/** @type {string | null} */ account) {
    this.#see("account", account, true);
  }

  #see(/** @type {"caller" | "account"} */ kind, /** @type {string | null} */ user, /** @type {boolean} */ isChangeALogout) {
    const before = this.#seen.get(this.#host)?.[kind];
    if (before && before !== user && isChangeALogout) this.seeLogout();
    this.#seen.set(this.#host, { ...this.#seen.get(this.#host), [kind]: user });
  }

  seeLogout() {
    this.#seen.clear();
    pending.add(this.#client);
    clearPage();
  }
}
