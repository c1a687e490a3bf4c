// Reads the account's changes with ListChanges. See "Following the chat" in chat.proto. Events only say when to query,
// so a lost or repeated event can't change what the page shows.

import { signal } from "@preact/signals";

import { type ChangeCursor, type Changes, ChatErrorCode } from "../generated/chat/v1/chat_pb";
import { CallError } from "../net/calls";
import { pause } from "../net/nodes";
import { Queue } from "../queue";
import { type Client, isRefused } from "./client";

/** Minimum interval between two queries. Limits the load on the nodes, and how often the page is rendered. */
const INTERVAL_MIN_MS = 100;
/** Interval of queries without an event. Limits the delay if the last event was lost. */
const POLL_MS = 30_000;

export class Feed {
  /**
   * Serializes the feed's queries with the loading of history. A session's reads are monotonic, so each response is
   * then at least as new as all that the page has applied, and can't bring back an old version or a deleted message.
   */
  readonly queue = new Queue();
  /** Whether the active module lacks ListChanges, as after a rollback. Then the page gets no changes. */
  readonly isUnsupported = signal(false);
  /** The position after the last applied change. A `Client` never leaves its lineage, so the cursor stays valid. */
  #cursor: ChangeCursor | undefined;
  /** The next query, if it hasn't begun yet. */
  #scheduled: Promise<void> | undefined;
  #queriedAt = 0;
  #isStopped = false;
  #timer = setInterval(() => void this.sync(), POLL_MS);

  constructor(
    private readonly client: Client,
    /** Applies a page of changes, as a task of `queue`. If it fails, the changes are listed again. */
    private readonly apply: (changes: Changes) => Promise<void>,
    /** Called once, after an error for which a retry is useless. */
    private readonly failed: (error: unknown) => void,
  ) {}

  /** Applies all changes up to the session's last event or response. Concurrent calls share a query. Never rejects. */
  sync(): Promise<void> {
    // `abs` limits the delay if the clock was set back.
    this.#scheduled ??= pause(Math.max(0, INTERVAL_MIN_MS - Math.abs(Date.now() - this.#queriedAt)))
      .then(() => this.queue.run(() => this.#applyPage()))
      .then((hasMore) => (hasMore ? this.sync() : undefined));
    return this.#scheduled;
  }

  stop() {
    this.#isStopped = true;
    clearInterval(this.#timer);
  }

  /** Queries and applies a page of changes. Returns whether another query must follow. */
  async #applyPage(): Promise<boolean> {
    [this.#scheduled, this.#queriedAt] = [undefined, Date.now()];
    if (this.#isStopped) return false;
    try {
      const page = await this.client.query({ case: "listChanges", value: { after: this.#cursor, pageSize: 1_000 } }, "changes");
      if (this.#isStopped) return false;
      // The first query only returns a cursor. Everything before it must be loaded, as after a gap.
      await this.apply({ ...page, hasGap: page.hasGap || !this.#cursor });
      [this.#cursor, this.isUnsupported.value] = [page.next, false];
      return page.more;
    } catch (error) {
      if (error instanceof CallError && error.isTemporary) return true;
      if (isRefused(error, ChatErrorCode.UNKNOWN_ACTION)) this.isUnsupported.value = true;
      else if (!this.#isStopped) {
        this.stop();
        this.failed(error);
      }
      return false;
    }
  }
}
