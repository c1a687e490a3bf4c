// Reads the account's changes with ListChanges. See "Following the chat" in chat.proto. A new message is taken from its
// event if it continues what the page has, by the rule at `ChatPush.previous_id`. Any other event only causes a query.
// So lost, repeated and reordered events neither lose nor double a message.

import { create } from "@bufbuild/protobuf";
import { signal } from "@preact/signals";

import { type ChangeCursor, ChangeKind, type Changes, ChangeSchema, ChangesSchema, ChatErrorCode, type Conversation, type Message } from "../generated/chat/v1/chat_pb";
import { CallError } from "../net/calls";
import { pause } from "../net/nodes";
import { Queue } from "../queue";
import { type Client, isRefused } from "./client";

/** Minimum interval between two queries, and between two batches of events. Limits the load on the nodes, and the rendering. */
const INTERVAL_MIN_MS = 100;
/** Interval of queries without an event. Limits the delay if the last event was lost. */
const POLL_MS = 30_000;
/** Delay of a query that only updates the counts of unread messages. */
const COUNTS_DELAY_MS = 1_000;
/** Maximum number of changes in a page, and of events in a batch. */
const CHANGES_MAX = 1_000;
/** Maximum number of conversations that are ahead of the cursor. Each query names them. */
const RECEIVED_MAX = 100;

/** Waits until `INTERVAL_MIN_MS` after `time`. `abs` limits the delay if the clock was set back. */
const pauseAfter = (time: number): Promise<unknown> => pause(Math.max(0, INTERVAL_MIN_MS - Math.abs(Date.now() - time)));

/** The state that the feed keeps up to date. */
interface Target {
  /** Returns a conversation as it was last applied. */
  conversation(id: bigint): Conversation | undefined;
  /** Applies a page of changes, as a task of `Feed.queue`. If it fails, the changes are listed again. */
  apply(changes: Changes, source: "query" | "events"): Promise<void>;
}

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
  /** By conversation, the id of the last message that was taken from an event. Invariant: it is after `#cursor`. */
  #received = new Map<bigint, bigint>();
  /** Whether the page has loaded nothing that is newer than `#cursor`, so that an event after `#cursor` can't undo a change. */
  #canTakeEvents = false;
  /** The events of new messages that wait for the next batch. */
  #pushed: { message: Message; previousId: bigint }[] = [];
  #takenAt = 0;
  #countsTimer: ReturnType<typeof setTimeout> | undefined;
  /** The next query, if it hasn't begun yet. */
  #scheduled: Promise<void> | undefined;
  #queriedAt = 0;
  #isStopped = false;
  #timer = setInterval(() => void this.sync(), POLL_MS);

  constructor(
    private readonly client: Client,
    private readonly account: string,
    private readonly target: Target,
    /** Called once, after an error for which a retry is useless. */
    private readonly failed: (error: unknown) => void,
  ) {}

  /** Applies all changes up to the session's last event or response. Concurrent calls share a query. Never rejects. */
  sync(): Promise<void> {
    this.#scheduled ??= pauseAfter(this.#queriedAt)
      .then(() => this.queue.run(() => this.#applyPage()))
      .then((hasMore) => (hasMore ? this.sync() : undefined));
    return this.#scheduled;
  }

  /** Makes sure that a query begins within `COUNTS_DELAY_MS`, to update the counts of unread messages. */
  syncCounts(): void {
    this.#countsTimer ??= setTimeout(() => void this.sync(), COUNTS_DELAY_MS);
  }

  /** Applies the message of an event if it continues its conversation, and otherwise queries. */
  take(message: Message, previousId: bigint): void {
    if (previousId === 0n || this.#pushed.length >= CHANGES_MAX) return void this.sync();
    this.#pushed.push({ message, previousId });
    if (this.#pushed.length > 1) return;
    pauseAfter(this.#takenAt)
      .then(() => this.queue.run(() => this.#applyPushed()))
      .catch(() => this.sync());
  }

  /**
   * Call this when history is loaded. It may have the edit or deletion of a message whose event is still in flight, so
   * no event is taken until the next query.
   */
  distrustEvents(): void {
    this.#canTakeEvents = false;
  }

  stop() {
    this.#isStopped = true;
    clearInterval(this.#timer);
    clearTimeout(this.#countsTimer);
  }

  /** Whether the feed has passed the message `id` of `conversation`, by its cursor or by `received`. */
  #hasPassed(conversation: bigint, id: bigint, received: ReadonlyMap<bigint, bigint> = this.#received): boolean {
    return id <= (received.get(conversation) ?? this.#cursor?.messageId ?? 0n);
  }

  /** Applies the messages of `#pushed`. If one of them doesn't continue its conversation, queries for all instead. */
  async #applyPushed(): Promise<void> {
    const pushed = this.#pushed.splice(0);
    // A scheduled query lists these messages, and any edit or deletion that a later event has signalled.
    if (this.#isStopped || this.#scheduled) return;
    const [received, conversations, page] = [new Map(this.#received), new Map<bigint, Conversation>(), create(ChangesSchema)];
    for (const { message, previousId } of pushed) {
      const { id, conversation, from } = message;
      if (this.#hasPassed(conversation, id, received)) continue;
      const about = conversations.get(conversation) ?? this.target.conversation(conversation);
      const isNext = this.#hasPassed(conversation, previousId, received);
      if (!isNext || !about || !this.#canTakeEvents || received.size >= RECEIVED_MAX) return void this.sync();
      received.set(conversation, id);
      // All members of a group get the same event, so its `unread` is always false.
      message.unread ||= about.isGroup && from !== this.account;
      // Only the module counts. Until the next query, 1 stands for "some", on which read marks and the line "New" depend.
      conversations.set(conversation, { ...about, last: message, unread: about.unread || Number(message.unread) });
      page.changes.push(create(ChangeSchema, { kind: ChangeKind.NEW, conversation, messageId: id, account: from, message }));
    }
    if (page.changes.length === 0) return;
    await this.target.apply({ ...page, conversations: [...conversations.values()] }, "events");
    [this.#received, this.#takenAt] = [received, Date.now()];
    this.syncCounts();
  }

  /** Queries and applies a page of changes. Returns whether another query must follow. */
  async #applyPage(): Promise<boolean> {
    clearTimeout(this.#countsTimer);
    [this.#scheduled, this.#countsTimer, this.#queriedAt, this.#canTakeEvents] = [undefined, undefined, Date.now(), false];
    if (this.#isStopped) return false;
    try {
      const received = [...this.#received].map(([conversation, messageId]) => ({ conversation, messageId }));
      const page = await this.client.query({ case: "listChanges", value: { after: this.#cursor, pageSize: CHANGES_MAX, received } }, "changes");
      if (this.#isStopped) return false;
      // The first query only returns a cursor. Everything before it must be loaded, as after a gap.
      const hasGap = page.hasGap || !this.#cursor;
      const changes = page.changes.filter(({ kind, conversation, messageId }) => kind !== ChangeKind.NEW || !this.#hasPassed(conversation, messageId));
      // After a gap, `apply` lists the conversations, which may be newer than the cursor.
      this.#canTakeEvents = !page.more && !hasGap;
      await this.target.apply({ ...page, changes, hasGap }, "query");
      [this.#cursor, this.isUnsupported.value] = [page.next, false];
      this.#received = new Map([...this.#received].filter(([, id]) => id > page.next!.messageId));
      return page.more;
    } catch (error) {
      this.#canTakeEvents = false;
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
