/**
 * The tabs of a page, which share one event stream, because browsers open only six connections to a node without TLS.
 *
 * The leader tab holds a Web Lock. It reads the stream, and posts each message to the other tabs over a
 * `BroadcastChannel`. Browsers freeze tabs, above all on phones. So if the leader tab is silent, a visible tab steals
 * the lock.
 *
 * Pages that were loaded over `http:` from another machine have no Web Locks, and browsers that block cookies refuse
 * them. Then each tab is its own leader.
 */

/** How often a visible tab checks the time, which shows whether it was frozen or the machine has slept. */
const CHECK_MS = 1_000;
/** How long a tab may be hidden or frozen without checking its connection afterwards. */
const AWAY_MS = 5_000;
/** How long the leader tab may be silent. It posts the heartbeats of its stream. */
const LEADER_SILENCE_MS = 8_000;
/** How long the leader tab may take to answer `comeBack`, or up to twice as long, so that only one tab takes over. */
const ANSWER_MS = 1_000;

/**
 * The connection of a tab. `lead` reads the stream until the signal is aborted. `look` is called each second while the
 * tab is visible. `comeBack` asks for a new stream, because this one may be dead, or this tab may have missed
 * messages. `leave` says that the tab is closed.
 * @typedef {{
 *   lead(signal: AbortSignal): Promise<void>, receive(message: any): void, look(): void, comeBack(): void, leave(): void,
 * }} TabConnection
 */

/**
 * Opens the channel between the tabs. Returns undefined if there are no Web Locks, or if the browser refuses the channel,
 * as Firefox does when it blocks cookies.
 */
function openChannel(/** @type {string} */ name) {
  try {
    return navigator.locks ? new BroadcastChannel(name) : undefined;
  } catch {
    return undefined;
  }
}

export class Tabs {
  /** Last time that this tab was visible and not frozen. */
  #seen = Date.now();
  /** Time of the last message from another tab. */
  #heard = Date.now();
  /** When this tab steals the lock, unless it gets a message from another tab before. */
  #takesOverAt = Infinity;
  /** Aborted when this tab stops being the leader. Undefined before it was one. @type {AbortController | undefined} */
  #leading;
  /** @type {BroadcastChannel | undefined} */
  #channel;

  /** `name` identifies the cluster and the login. @param {string} name @param {TabConnection} connection */
  constructor(name, connection) {
    this.name = name;
    this.connection = connection;
  }

  get #isLeader() {
    return this.#leading?.signal.aborted === false;
  }

  start() {
    const { connection } = this;
    this.#channel = openChannel(this.name);
    if (this.#channel) {
      this.#channel.onmessage = ({ data }) => {
        [this.#heard, this.#takesOverAt] = [Date.now(), Infinity];
        connection.receive(data);
      };
      this.#requestLock({});
      this.#comeBack();
      addEventListener("pagehide", () => {
        if (!this.#channel) return;
        this.#leading?.abort(); // Releases the lock, so that another tab takes over at once.
        connection.leave();
      });
    } else {
      void this.#lead();
    }
    setInterval(() => this.#check(), CHECK_MS);
    for (const event of ["visibilitychange", "resume"]) document.addEventListener(event, () => this.#check());
    // The browser shows the page from its back/forward cache.
    addEventListener("pageshow", ({ persisted }) => {
      if (persisted && this.#channel) this.#requestLock({});
      if (persisted) this.#comeBack();
    });
    addEventListener("online", () => this.#comeBack());
  }

  /** Sends a message to the other tabs. */
  post(/** @type {any} */ message) {
    this.#channel?.postMessage(message);
  }

  /** Checks whether this tab was hidden or frozen for a while, or the leader tab is silent. */
  #check() {
    if (document.hidden) return;
    const now = Date.now();
    const wasAway = now - this.#seen > AWAY_MS;
    const isLeaderSilent = !this.#isLeader && this.#takesOverAt === Infinity && now - this.#heard > LEADER_SILENCE_MS;
    this.#seen = now;
    if (wasAway || isLeaderSilent) this.#comeBack();
    else if (now > this.#takesOverAt) this.#requestLock({ steal: true });
    this.connection.look();
  }

  #comeBack() {
    if (!this.#isLeader) this.#takesOverAt = Date.now() + ANSWER_MS * (1 + Math.random());
    this.connection.comeBack();
  }

  #lead() {
    this.#takesOverAt = Infinity;
    this.#leading = new AbortController();
    return this.connection.lead(this.#leading.signal);
  }

  /** Makes this tab the leader as soon as the lock is free, and until another tab steals it. */
  #requestLock(/** @type {LockOptions} */ options) {
    this.#takesOverAt = Infinity;
    navigator.locks.request(this.name, options, () => this.#lead()).catch((error) => {
      if (error.name !== "AbortError") {
        this.#channel?.close();
        this.#channel = undefined;
        return void this.#lead();
      }
      // Another tab has stolen the lock.
      this.#leading?.abort();
      this.#requestLock({});
      this.#comeBack();
    });
  }
}
