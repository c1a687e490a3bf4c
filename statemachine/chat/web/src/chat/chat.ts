// The conversations of the logged-in account, kept up to date by the feed of changes. A `Chat` belongs to one lineage
// (the cluster's history since its creation or its last restore), because a restored cluster uses ids again.

import { batch, computed, effect, signal, untracked } from "@preact/signals";
import { fromBinary } from "@bufbuild/protobuf";

import type { LoggedIn } from "../account/login";
import { Events, isLive } from "../net/events";
import {
  type AccountDetails,
  ChangeKind,
  type Changes,
  ChatErrorCode,
  ChatPushSchema,
  type ChatPush,
  type Conversation,
  type Message,
} from "../generated/chat/v1/chat_pb";
import { NOWHERE, type Place } from "./change";
import { Client, isRefused } from "./client";
import { Drafts } from "./drafts";
import { Feed } from "./feed";
import { Outbox } from "./outbox";
import { Contacts } from "./presence";
import { Reading } from "./reading";
import type { Store } from "./store";
import { Timeline } from "./timeline";

/** Maximum number of cached timelines. */
const TIMELINES_MAX = 8;

/** The account was deleted, in this page or on another device. */
export class AccountDeleted extends Error {}

/** Returns a conversation with its read mark advanced to `readUpTo`. The counts stay, unless the mark covers all messages. */
function withMark(about: Conversation, readUpTo: bigint): Conversation {
  if (readUpTo <= about.readUpTo) return about;
  return readUpTo < (about.last?.id ?? 0n) ? { ...about, readUpTo } : { ...about, readUpTo, unread: 0, mentions: 0 };
}

const newestId = (all: readonly Conversation[]): bigint => all.reduce((newest, { last }) => (last && last.id > newest ? last.id : newest), 0n);

export class Chat {
  readonly account: string;
  readonly client: Client;
  readonly feed: Feed;
  readonly contacts: Contacts;
  readonly outbox: Outbox;
  readonly drafts: Drafts;
  readonly reading: Reading;
  /** The conversations as the feed has delivered them, the one with the newest message first. */
  #listed = signal<readonly Conversation[]>([]);
  /** All conversations, the one with the newest message first. A pending read mark at its end hides a count. */
  readonly conversations = computed((): readonly Conversation[] =>
    this.#listed.value.map((about) => withMark(about, this.reading.pendingMarks.value.get(about.id) ?? 0n)),
  );
  /** Id of the newest message at the feed's last query. Events don't advance it: an earlier event of another conversation may be lost. */
  #queriedUpTo = 0n;
  /** Counters that increase when loaded search results, or loaded members of groups, may have become stale. */
  readonly revisions = { messages: signal(0), members: signal(0) };
  readonly isReady = signal(false);
  /** Number of unread messages. Of muted conversations, only mentions count. */
  readonly unread = computed(() =>
    this.conversations.value.reduce((sum, { unread, mentions, isMuted }) => sum + (isMuted ? mentions : unread), 0),
  );
  /** The account's settings and limits. */
  readonly details = signal<AccountDetails>();
  #timelines = new Map<bigint, Timeline>();
  #events: Events;
  /** Ends the effect that announces this account after each reconnect. */
  #stopAnnouncing: () => void;

  constructor(
    login: LoggedIn,
    readonly store: Store,
    /** Called once for each new message from another account, unless it was read already. */
    private readonly came: (message: Message, conversation: Conversation) => void,
    /** Called when the login has ended and logging in again has failed, or with `Restored` or `AccountDeleted`. */
    private readonly ended: (error: unknown) => void,
  ) {
    this.account = login.account;
    this.client = new Client(login.session, login.again);
    this.feed = new Feed(
      this.client,
      this.account,
      { conversation: (id) => this.#listed.value.find((about) => about.id === id), apply: (changes, source) => this.#apply(changes, source) },
      ended,
    );
    this.contacts = new Contacts(this.client, () => this.#contactNames());
    const take = (payload: Uint8Array) => this.#takeEvent(fromBinary(ChatPushSchema, payload));
    this.#events = new Events(login.session, { take, missed: () => void this.feed.sync() });
    // Presence notices aren't stored, so ask again after each reconnect.
    this.#stopAnnouncing = effect(() => void (isLive.value && untracked(() => this.contacts.ask())));
    this.outbox = new Outbox(this.client, store, {
      newest: () => newestId(this.#listed.value),
      sync: () => this.feed.sync(),
      applyMark: (about) => this.#applyMark(about),
    });
    this.drafts = new Drafts(store, login.session.lineage);
    this.reading = new Reading(this);
  }

  conversation(id: bigint): Conversation | undefined {
    return this.conversations.value.find((conversation) => conversation.id === id);
  }

  /** Returns the conversation of a change or a draft, if it is listed. A name never stands for a deleted account. */
  conversationAt({ id, name, isGroup }: Place): Conversation | undefined {
    if (id) return this.conversation(id);
    return this.conversations.value.find((about) => about.name === name && !about.isDeleted && about.isGroup === (isGroup ?? about.isGroup));
  }

  /** Returns the timeline of a conversation from the cache, or adds one. */
  timeline(id: bigint): Timeline {
    const timeline = this.#timelines.get(id) ?? new Timeline(this.client, id, this.feed.queue, () => this.feed.distrustEvents());
    // Move it to the end of the map: the least recently used timelines are evicted from the start.
    this.#timelines.delete(id);
    this.#timelines.set(id, timeline);
    for (const other of this.#timelines.keys()) {
      if (this.#timelines.size <= TIMELINES_MAX) break;
      this.#timelines.delete(other);
    }
    return timeline;
  }

  /** Marks the messages that the page knows as read, but no message whose event was lost or is in flight. */
  markAllRead(): void {
    this.outbox.add(NOWHERE, { kind: "readMany", allUpTo: this.#queriedUpTo });
    // Later messages were taken from events, which show only that their own conversation has no gap.
    for (const about of this.conversations.value) {
      const messageId = about.last?.id ?? 0n;
      if (about.unread > 0 && messageId > this.#queriedUpTo) this.outbox.add(about, { kind: "readUpTo", messageId });
    }
  }

  async loadDetails() {
    this.details.value = await this.client.query({ case: "getAccount", value: {} }, "accountDetails");
  }

  /** Ends another login of the account. Throws if it has already ended. */
  async endLogin(loginId: bigint) {
    await this.client.execute({ case: "endLogin", value: { loginId } }, "done").catch((error) => {
      throw isRefused(error, ChatErrorCode.NO_SUCH_LOGIN) ? new Error("That login had already ended.", { cause: error }) : error;
    });
  }

  /** Ends the login of this browser. Call `close` afterwards. */
  async logOut() {
    this.feed.stop(); // This page needn't tell its user that it was logged out.
    const marks = this.reading.pendingRequest();
    // A session executes its requests in order, so the marks precede the end of the login.
    if (marks) this.client.execute(marks, "marked").catch(() => {});
    const { logins } = await this.client.query({ case: "getAccount", value: {} }, "accountDetails");
    const loginId = logins.find(({ isThis }) => isThis)?.id;
    await this.client.execute({ case: "endLogin", value: { loginId } }, "done");
  }

  /** Closes the session and all subscriptions, for example because the page is closing. */
  close() {
    this.#stopAnnouncing();
    for (const part of [this.reading, this.feed, this.#events, this.outbox]) part.stop();
    this.contacts.leave(this.outbox.needsSession(), this.reading.pendingRequest());
  }

  #contactNames() {
    return this.conversations.value.filter(({ isGroup, isDeleted }) => !isGroup && !isDeleted).map(({ name }) => name);
  }

  #takeEvent({ event: { case: kind, value }, previousId }: ChatPush) {
    switch (kind) {
      case "message":
      case "updated":
        return this.feed.take(value, previousId);
      case "typing":
        // Groups also push the notices of this account.
        return void (value.from !== this.account && this.contacts.takeTyping(value.conversation, value));
      case "presence":
        return this.contacts.takePresence(value);
      case "accountDeleted":
        return this.ended(new AccountDeleted());
      default:
        // After `loggedOut`, the query is refused, so the client logs in again.
        return void this.feed.sync();
    }
  }

  /** Applies the response to a read mark. It takes only the mark, because the feed may have a newer version of the rest. */
  #applyMark({ id, readUpTo }: Conversation): Promise<void> {
    // In the queue, so that an older page that is in flight can't undo the mark.
    return this.feed.queue.run(async () => {
      this.#listed.value = this.#listed.value.map((about) => (about.id === id ? withMark(about, readUpTo) : about));
      if (this.conversation(id)?.unread) this.feed.syncCounts();
    });
  }

  /** Applies a page of the feed. Until it announces the new messages, it can fail and be repeated without harm. */
  async #apply({ changes, conversations, hasGap }: Changes, source: "query" | "events") {
    const all = new Map((hasGap ? await this.#listConversations() : this.#listed.value).map((about) => [about.id, about]));
    if (!hasGap) {
      for (const { kind, conversation } of changes) if (kind === ChangeKind.LEFT) all.delete(conversation);
      for (const about of conversations) all.set(about.id, about);
    }
    const stale: Timeline[] = [];
    batch(() => {
      const newest = ({ last }: Conversation) => last?.timeUs ?? 0n;
      if (hasGap || changes.length + conversations.length > 0) this.#listed.value = [...all.values()].sort((a, b) => Number(newest(b) - newest(a)));
      if (source === "query") this.#queriedUpTo = newestId(this.#listed.value);
      this.isReady.value = true;
      const has = (...kinds: ChangeKind[]) => hasGap || changes.some(({ kind }) => kinds.includes(kind));
      if (has(ChangeKind.EDITED, ChangeKind.DELETED, ChangeKind.LEFT)) this.revisions.messages.value += 1;
      if (has(ChangeKind.CONVERSATION) || changes.some(({ message }) => message?.notice)) this.revisions.members.value += 1;
      for (const [id, timeline] of this.#timelines) {
        if (!all.has(id)) this.#timelines.delete(id);
        else if (timeline.isReady.value && (hasGap || !timeline.apply(changes))) stale.push(timeline);
      }
    });
    this.#events.listenTo(this.client.session, [...all.values()].map(({ topic }) => topic).filter(Boolean));
    for (const timeline of stale) {
      const about = this.conversation(timeline.conversation);
      await timeline.reload(hasGap && about?.unread ? about.readUpTo : undefined).catch((error) => {
        // The account has left the conversation meanwhile, which the next page of the feed says.
        if (!isRefused(error, ChatErrorCode.NO_SUCH_CONVERSATION)) throw error;
      });
    }
    if (hasGap) await this.loadDetails().then(() => this.contacts.ask());
    for (const { kind, conversation, message } of changes) {
      const about = all.get(conversation);
      if (kind !== ChangeKind.NEW || !message || !about) continue;
      this.contacts.stopTyping(conversation, message.from);
      if (message.unread && message.from !== this.account) this.came(message, about);
    }
  }

  async #listConversations() {
    const all: Conversation[] = [];
    let pageToken = 0n;
    do {
      const page = await this.client.query({ case: "listConversations", value: { pageToken } }, "conversations");
      all.push(...page.conversations);
      pageToken = page.nextPageToken;
    } while (pageToken);
    return all;
  }
}
