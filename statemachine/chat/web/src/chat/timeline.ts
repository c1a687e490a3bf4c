// The loaded part of a conversation's history. It is a sliding window of limited size, so that long conversations need
// no more time and memory than short ones.

import { signal } from "@preact/signals";

import type { Message } from "../generated/chat/v1/chat_pb";
import { CallError } from "../net/calls";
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
  /** Whether the first page has been loaded. */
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
  /** Changed copy of `messages`, which `publish` shows. */
  #changed: Message[] | undefined;
  #loading: Promise<void> | undefined;
  /** Messages that arrived as events while a page was being loaded, so that the page may lack them. */
  #arrived = new Map<bigint, Message>();

  constructor(
    private readonly client: Client,
    readonly conversation: bigint,
  ) {}

  /** Opens the conversation at the first message after `readUpTo`. Without `readUpTo`, opens it at the newest message. */
  async open(readUpTo?: bigint) {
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
    await this.reload(readUpTo);
  }

  /** Loads the messages again, because events were lost. If the reader is at the end, this is like `open`. */
  async reload(readUpTo?: bigint): Promise<void> {
    try {
      if (!this.isFollowing) await this.loadAround(this.firstVisible);
      else if (readUpTo === undefined) await this.loadLatest();
      else await this.loadAround(readUpTo, true);
    } catch (error) {
      if (!(error instanceof CallError && error.isTemporary)) throw error;
      await this.reload(readUpTo); // No node has responded before the deadline, so try again.
    }
  }

  /** Loads the newest messages. */
  loadLatest() {
    return this.#replace(async () => {
      const page = await this.#page({});
      this.#show(page.messages, page.more, false);
    });
  }

  loadOlder() {
    const first = this.messages.value[0];
    if (!first || !this.hasOlder.value) return Promise.resolve();
    return this.#load(async () => {
      const page = await this.#page({ beforeId: first.id });
      const all = [...page.messages, ...this.#current().filter(({ id }) => id >= first.id)];
      this.#show(all.slice(0, WINDOW_MAX), page.more, this.hasNewer.value || all.length > WINDOW_MAX);
    });
  }

  loadNewer() {
    const last = this.messages.value.at(-1);
    if (!last || !this.hasNewer.value) return Promise.resolve();
    return this.#load(async () => {
      const page = await this.#page({ afterId: last.id });
      const all = [...this.#current().filter(({ id }) => id <= last.id), ...page.messages];
      this.#show(all.slice(-WINDOW_MAX), this.hasOlder.value || all.length > WINDOW_MAX, page.more);
    });
  }

  /** Loads a message, with those before and after it. If `isOpening` is true, the reader starts at the one after it. */
  loadAround(around: bigint, isOpening = false) {
    const id = around || 1n; // 0 has another meaning for the servers, and no message has it.
    return this.#replace(async () => {
      const [before, after] = await Promise.all([this.#page({ beforeId: id + 1n }), this.#page({ afterId: id })]);
      this.isFollowing = false;
      this.isOpening = isOpening;
      this.#show([...before.messages, ...after.messages], before.more, after.more);
    });
  }

  /** Adds a message, or replaces its old version. `publish` shows the change. */
  take(message: Message) {
    if (this.#loading) this.#arrived.set(message.id, message);
    const messages = this.#current();
    const place = indexOfId(messages, message.id);
    const isKnown = messages[place]?.id === message.id;
    if (!isKnown && place === messages.length) {
      if (!this.isFollowing && messages.length >= WINDOW_MAX) this.hasNewer.value = true;
      if (this.hasNewer.value) return;
    } else if (!isKnown && place === 0 && this.hasOlder.value) return;
    this.#changing().splice(place, isKnown ? 1 : 0, message);
  }

  has(id: bigint) {
    const messages = this.#current();
    return messages[indexOfId(messages, id)]?.id === id;
  }

  /** Changes a message, if it is loaded. `publish` shows the change. */
  change(id: bigint, change: (message: Message) => Message) {
    if (!this.has(id)) return;
    const messages = this.#changing();
    const place = indexOfId(messages, id);
    messages[place] = change(messages[place]);
  }

  remove(id: bigint) {
    this.#arrived.delete(id);
    if (!this.has(id)) return;
    const messages = this.#changing();
    messages.splice(indexOfId(messages, id), 1);
  }

  /** Shows the changes since the last call. */
  publish() {
    let messages = this.#changed;
    if (!messages) return;
    this.#changed = undefined;
    if (this.isFollowing && messages.length > WINDOW_MAX) {
      messages = messages.slice(-WINDOW_MAX / 2);
      this.hasOlder.value = true;
    }
    this.messages.value = messages;
  }

  #current = () => this.#changed ?? this.messages.value;

  #changing() {
    this.#changed ??= [...this.messages.value];
    return this.#changed;
  }

  #show(messages: readonly Message[], hasOlder: boolean, hasNewer: boolean) {
    const last = messages.at(-1)?.id ?? 0n;
    const arrived = hasNewer ? [] : [...this.#arrived.values()].filter(({ id }) => id > last);
    this.#changed = undefined;
    this.messages.value = [...messages, ...arrived];
    this.hasOlder.value = hasOlder;
    this.hasNewer.value = hasNewer;
    this.isReady.value = true;
  }

  #page(range: { beforeId?: bigint; afterId?: bigint }) {
    const value = { conversation: this.conversation, pageSize: PAGE, ...range };
    return this.client.query({ case: "listHistory", value }, "messages");
  }

  /** Runs `load` after the page that is being loaded. */
  async #replace(load: () => Promise<void>) {
    while (this.#loading) await this.#loading.catch(() => {});
    return this.#load(load);
  }

  /** Runs `load`, unless another page is being loaded. Then waits for that one. */
  #load(load: () => Promise<void>): Promise<void> {
    this.#loading ??= load().finally(() => {
      this.#loading = undefined;
      this.#arrived.clear();
    });
    return this.#loading;
  }
}
