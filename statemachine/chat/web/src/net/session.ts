// A session, in which each request is executed exactly once. See docs/reference/sessions.md.

import type { OpenSessionResponse } from "../generated/replicator/v1/client_pb";
import { Consistency } from "../generated/replicator/v1/client_pb";
import { currentNode, call, learn } from "./nodes";
import { CallError, keepaliveClient } from "./calls";
import { Queue } from "../queue";

/** Time to live of a session without requests, for example while a laptop sleeps. */
const TTL_MS = 15 * 60_000;
const KEEP_ALIVE_MS = 4 * 60_000;
/** How long a query is repeated before it fails. */
const QUERY_MS = 20_000;

export class Session {
  readonly id: Uint8Array;
  readonly lineage: bigint;
  /** The highest log index of any response or event so far. Queries include all changes up to this index. */
  seen: bigint;
  #next = 1n;
  #requests = new Queue();
  #isClosed = false;
  // If the session expires meanwhile, the next request or query finds that out.
  #timer = setInterval(() => void this.#keepAlive().catch(() => {}), KEEP_ALIVE_MS);

  private constructor(opened: OpenSessionResponse) {
    this.id = opened.sessionId;
    this.lineage = opened.lineage;
    this.seen = opened.logIndex;
    learn(opened.nodeAddresses);
  }

  static async open(): Promise<Session> {
    return new Session(await call((node, options) => node.openSession({ ttlMs: BigInt(TTL_MS) }, options)));
  }

  /**
   * Executes a request after all earlier ones. It is repeated with the same number until a node responds, so it is
   * executed exactly once. `numbered` gets that number before the request is sent, and may throw to withdraw it.
   */
  execute(request: Uint8Array, numbered?: (sequence: bigint) => void): Promise<Uint8Array> {
    return this.#requests.run(async () => {
      numbered?.(this.#next);
      const response = await this.send(this.id, this.#next, request).catch((error) => {
        // A trap of the module is a stored outcome, so the next request needs another number.
        if (error.reason === "MODULE_TRAPPED") this.#next += 1n;
        throw error;
      });
      this.#next += 1n;
      return response;
    });
  }

  /** Sends a numbered request until a node responds. It may be another session's: if it was executed, this returns the stored outcome. */
  async send(sessionId: Uint8Array, sequence: bigint, request: Uint8Array): Promise<Uint8Array> {
    const outcome = await call((node, options) => {
      // During an outage, no node learns of `leave`, and would execute what the user has discarded.
      if (this.#isClosed) throw new CallError("SESSION_EXPIRED", "The page has closed the session.");
      return node.execute({ sessionId, sequence, ackedBelow: sequence, request }, options);
    });
    this.saw(outcome.logIndex);
    return outcome.response;
  }

  /** Executes a query. Its result includes all changes that this page has seen. */
  async query(request: Uint8Array, { patienceMs = QUERY_MS, consistency = Consistency.SESSION } = {}): Promise<Uint8Array> {
    const { id: sessionId, lineage, seen: minLogIndex } = this;
    const query = { request, consistency, minLogIndex, sessionId, lineage };
    const answer = await call((node, options) => node.query(query, options), patienceMs);
    this.saw(answer.logIndex);
    return answer.response;
  }

  saw(logIndex: bigint) {
    if (logIndex > this.seen) this.seen = logIndex;
  }

  async #keepAlive() {
    const { nodeAddresses } = await call((node, options) => node.keepAlive({ sessionId: this.id }, options), QUERY_MS);
    learn(nodeAddresses);
  }

  /**
   * Sends a last query while the page is closing. Unless the session `staysOpen`, sends `lastRequest`, which may get lost,
   * and then closes the session. Waits for nothing.
   */
  leave(lastQuery: Uint8Array, staysOpen: boolean, lastRequest?: Uint8Array) {
    this.#isClosed = true;
    const [node, sessionId, sequence] = [keepaliveClient(currentNode()), this.id, this.#next];
    void node.query({ request: lastQuery, consistency: Consistency.LOCAL, sessionId }).catch(() => {});
    const close = () => node.closeSession({ sessionId }).catch(() => {});
    // If the page is gone before the response, the session expires by itself.
    if (!staysOpen) void (lastRequest ? node.execute({ sessionId, sequence, ackedBelow: sequence, request: lastRequest }).then(close, close) : close());
    this.forget();
  }

  /** Stops the keep-alive calls, so that the session expires. */
  forget() {
    clearInterval(this.#timer);
  }
}
