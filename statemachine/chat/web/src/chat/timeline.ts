// The loaded part of a conversation's history. It is a sliding window of limited size, so that long conversations need
// no more time and memory than short ones.

import { batch, signal } from "@preact/signals";

import { type Change, ChangeKind, type Message } from "../generated/chat/v1/chat_pb";
import { CallError } from "../net/calls";
import type { Queue } from "../queue";
import type { Client } from "./client";

const PAGE = 60;
/** Maximum number of loaded messages. Those at the other end are removed. */
const WINDOW_MAX = 240;

/** Returns the index of the first message with this id or a greater one, by binary search. */
function indexOfId(messages: readonly Message[], id: bigint): number {
  let [low, high] = [0, messages.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (messages[middle].id < id) low = middle + 1;
    else high = middle;
  }
  return low;
}

export class Timeline {
  /** The loaded messages, oldest first, without gaps. */
  readonly messages = signal<readonly Message[]>([]);
  readonly hasOlder = signal(false);
  readonly hasNewer = signal(false);
  /** Whether the first page has been loaded. Until then, the feed skips this timeline, so its window must not grow. */
  readonly isReady = signal(false);
  /**
   * Whether the newest message is visible. If the window is full, a new message then replaces the oldest ones.
   * Otherwise it isn't added, so that the user can continue to read.
   */
  isFollowing = true;
  /** Whether the conversation was just opened, so that the reader starts at the first unread message. */
  isOpening = false;
  /** Id of the first visible message. */
  firstVisible = 0n;
  /** Whether unread messages precede the visible ones, so that the read mark can't advance. */
  readonly hasSkipped = signal(false);

  constructor(
    private readonly client: Client,
    readonly conversation: bigint,
    /** `Feed.queue`. The window changes only in its tasks, so no change is applied while a page is in flight. */
    private readonly queue: Queue,
    /** Called before each query of the history. */
    private readonly willQuery?: () => void,
  ) {}

  /** Opens the conversation at the first message after `readUpTo`. Without `readUpTo`, opens it at the newest message. */
  async open(readUpTo?: bigint): Promise<void> {
    this.isFollowing = this.isOpening = true;
    const [first = 0n, last = 0n] = [this.messages.value[0]?.id, this.messages.value.at(-1)?.id];
    const isLoaded =
      readUpTo === undefined
        ? !this.hasNewer.value
        : (first <= readUpTo || !this.hasOlder.value) && (last > readUpTo || !this.hasNewer.value);
    if (this.isReady.value && isLoaded) {
      this.messages.value = [...this.messages.value]; // Lets the view scroll there.
      return;
    }
    this.isReady.value = false;
    await this.queue.run(() => this.reload(readUpTo)).catch((error) => {
      if (!(error instanceof CallError && error.isTemporary)) throw error;
      return this.open(readUpTo); // No node has responded before the deadline, so try again.
    });
  }

  /** Loads the messages again. If the reader is at the end, this is like `open`. Call it only in a task of `queue`. */
  reload(readUpTo?: bigint) {
    if (!this.isFollowing) return this.#showAround(this.firstVisible, false);
    return readUpTo === undefined ? this.#showLatest() : this.#showAround(readUpTo, true);
  }

  /** Loads the newest messages. */
  loadLatest() {
    return this.queue.run(() => this.#showLatest());
  }

  /** Loads a message, with those before and after it. */
  loadAround(id: bigint) {
    return this.queue.run(() => this.#showAround(id, false));
  }

  loadOlder() {
    return this.queue.run(async () => {
      if (!this.isReady.value || !this.hasOlder.value) return;
      const page = await this.#page({ beforeId: this.messages.value[0]?.id });
      const all = [...page.messages, ...this.messages.value];
      this.#show(all.slice(0, WINDOW_MAX), page.more, this.hasNewer.value || all.length > WINDOW_MAX);
    });
  }

  loadNewer() {
    return this.queue.run(async () => {
      if (!this.isReady.value || !this.hasNewer.value) return;
      const page = await this.#page({ afterId: this.messages.value.at(-1)?.id });
      const all = [...this.messages.value, ...page.messages];
      this.#show(all.slice(-WINDOW_MAX), this.hasOlder.value || all.length > WINDOW_MAX, page.more);
    });
  }

  /** Applies this conversation's part of a page of the feed. Returns false if the window must be reloaded instead. */
  apply(page: readonly Change[]): boolean {
    const changes = page.filter(({ conversation }) => conversation === this.conversation);
    if (changes.length === 0) return true;
    const messages = [...this.messages.value];
    let hasNewer = this.hasNewer.value;
    // After a long absence, stay at the first new message, which the others would push out of the window.
    if (changes.filter(({ kind }) => kind === ChangeKind.NEW).length > WINDOW_MAX / 2) this.isFollowing = false;
    for (const { kind, messageId, message } of changes) {
      // The feed lacks what was sent while the account was no member, and the changes of quotes.
      const altersQuotes = kind === ChangeKind.EDITED || kind === ChangeKind.DELETED;
      if (kind === ChangeKind.LEFT || (altersQuotes && messages.some(({ replyTo }) => replyTo?.messageId === messageId))) return false;
      const place = indexOfId(messages, messageId);
      if (messages[place]?.id === messageId) {
        if (kind === ChangeKind.DELETED) messages.splice(place, 1);
        else if (message) messages[place] = message;
      } else if (kind === ChangeKind.NEW && message && place === messages.length) {
        hasNewer ||= !this.isFollowing && messages.length >= WINDOW_MAX;
        if (!hasNewer) messages.push(message);
      }
    }
    // An empty window has no position from which to load more.
    if (messages.length === 0) return false;
    const isCut = messages.length > WINDOW_MAX;
    this.#show(isCut ? messages.slice(-WINDOW_MAX / 2) : messages, isCut || this.hasOlder.value, hasNewer);
    return true;
  }

  /** Whether there may be an unread message with `readUpTo < id < before`, in the window or above it. */
  hasUnreadBetween(readUpTo: bigint, before: bigint) {
    const messages = this.messages.value;
    if (this.hasOlder.value && messages[0]?.id > readUpTo + 1n) return true;
    return messages.some(({ id, unread }) => unread && readUpTo < id && id < before);
  }

  async #showLatest() {
    const page = await this.#page({});
    this.#show(page.messages, page.more, false);
  }

  /** If `isOpening` is true, the reader starts at the message after `around`. */
  async #showAround(around: bigint, isOpening: boolean) {
    const id = around || 1n; // 0 has another meaning for the servers, and no message has it.
    // In this order, `before` is at least as new as `after`. From a lagging replica, it could leave a gap between them.
    const after = await this.#page({ afterId: id });
    const before = await this.#page({ beforeId: id + 1n });
    this.isFollowing = false;
    this.isOpening = isOpening;
    this.#show([...before.messages, ...after.messages], before.more, after.more);
  }

  #show(messages: readonly Message[], hasOlder: boolean, hasNewer: boolean) {
    batch(() => {
      this.messages.value = messages;
      this.hasOlder.value = hasOlder;
      this.hasNewer.value = hasNewer;
      this.isReady.value = true;
    });
  }

  #page(range: { beforeId?: bigint; afterId?: bigint }) {
    this.willQuery?.();
    const value = { conversation: this.conversation, pageSize: PAGE, ...range };
    return this.client.query({ case: "listHistory", value }, "messages");
  }
}
