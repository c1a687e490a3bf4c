// The conversations of the logged-in account, kept up to date by events.

import { batch, computed, effect, signal, untracked } from "@preact/signals";
import { create, fromBinary } from "@bufbuild/protobuf";

import type { LoggedIn } from "../account/login";
import { Events, isLive } from "../net/events";
import { CallError } from "../net/calls";
import type { Session } from "../net/session";
import {
  type AccountDetails,
  ChatErrorCode,
  ChatPushSchema,
  type ChatPush,
  type Conversation,
  type Message,
  MessageSchema,
  ReactionSchema,
  UnsentSchema,
} from "../generated/chat/v1/chat_pb";
import { Attention } from "./attention";
import { Client, Refused } from "./client";
import { isMentioned } from "./mentions";
import { isNews } from "./notices";
import { type Acknowledgement, type Outgoing, Outbox } from "./outbox";
import { Contacts } from "./presence";
import { Timeline } from "./timeline";

/** Minimum interval between two batches of events, each of which renders the page again. */
const COLLECT_MS = 50;
/** How long a message must be visible before it is reported as read. */
const READ_MS = 2_000;
/** Maximum number of cached timelines. */
const TIMELINES_MAX = 8;

type Event = ChatPush["event"];

export class Chat {
  readonly account: string;
  readonly client: Client;
  readonly contacts: Contacts;
  readonly outbox: Outbox;
  /** All conversations, the one with the newest message first. */
  readonly conversations = signal<readonly Conversation[]>([]);
  readonly isReady = signal(false);
  /** Number of unread messages. Of muted conversations, only mentions count. */
  readonly unread = computed(() =>
    this.conversations.value.reduce((sum, { unread, mentions, isMuted }) => sum + (isMuted ? mentions : unread), 0),
  );
  /** The account's settings and limits. */
  readonly details = signal<AccountDetails>();
  #attention = new Attention();
  #timelines = new Map<bigint, Timeline>();
  #events: Events;
  #pendingEvents: Event[] = [];
  /** When the last batch of events was applied. */
  #appliedAt = 0;
  /** Conversations with messages that will be reported as read. */
  #unreportedReads = new Set<bigint>();
  /** Ends the effect that announces this account after each reconnect. */
  #stopAnnouncing: () => void;

  constructor(
    login: LoggedIn,
    /** Called for each new message from another account. */
    private readonly came: (message: Message, conversation: Conversation) => void,
    /** Called when the login has ended, and logging in again has failed. */
    private readonly ended: (error: unknown) => void,
  ) {
    this.account = login.account;
    this.client = new Client(login.session, login.again);
    this.contacts = new Contacts(this.client, () => this.#contactNames());
    this.#events = this.#subscribe(login.session);
    const newestIn = (id: bigint) => this.conversation(id)?.last?.id ?? 0n;
    // Presence notices aren't stored, so ask again after each reconnect.
    this.#stopAnnouncing = effect(() => void (isLive.value && untracked(() => this.contacts.ask())));
    this.outbox = new Outbox(this.client, this.account, newestIn, (item, place) => this.#acknowledged(item, place));
  }

  conversation(id: bigint): Conversation | undefined {
    return this.conversations.value.find((conversation) => conversation.id === id);
  }

  /** Returns the timeline of a conversation from the cache, or adds one. */
  timeline(id: bigint): Timeline {
    const timeline = this.#timelines.get(id) ?? new Timeline(this.client, id);
    // Move it to the end of the map: the least recently used timelines are evicted from the start.
    this.#timelines.delete(id);
    this.#timelines.set(id, timeline);
    for (const other of this.#timelines.keys()) {
      if (this.#timelines.size <= TIMELINES_MAX) break;
      this.#timelines.delete(other);
    }
    return timeline;
  }

  /** Marks the messages of a conversation up to this one as read, and reports that to the servers after a short delay. */
  read(id: bigint, upTo: bigint) {
    const about = this.conversation(id);
    if (!about?.last || !about.unread || upTo <= about.readUpTo) return;
    this.#change(id, upTo >= about.last.id ? { unread: 0, mentions: 0, readUpTo: upTo } : { readUpTo: upTo });
    if (!this.#unreportedReads.has(id)) this.#reportLater(id, upTo);
  }

  /**
   * Reports a message as read after a short delay, if somebody is there. Whoever closes the page earlier hasn't read
   * it.
   */
  #reportLater(id: bigint, messageId: bigint) {
    this.#unreportedReads.add(id);
    // Ignore errors: the messages are unread again after the next start of the page.
    setTimeout(() => void this.#reportRead(id, messageId).catch(() => this.#unreportedReads.delete(id)), READ_MS);
  }

  async #reportRead(id: bigint, scheduled: bigint) {
    const hasWaited = await this.#attention.until(scheduled);
    const messageId = (hasWaited && this.conversation(id)?.readUpTo) || scheduled;
    const value = { conversation: id, messageId };
    const { unread, mentions, last } = await this.client.execute({ case: "readUpTo", value }, "conversation");
    const now = this.conversation(id);
    if (now && now.readUpTo > messageId) return this.#reportLater(id, now.readUpTo);
    this.#unreportedReads.delete(id);
    if (!now?.unread) return;
    if (now.last?.id === last?.id) this.#change(id, { unread, mentions });
    else await this.refresh(id);
  }

  async toggleMute({ id: conversation, isMuted }: Conversation) {
    const value = { conversation, isMuted: !isMuted };
    this.put(await this.client.execute({ case: "mute", value }, "conversation"));
  }

  /** Adds a reaction to a message, or removes it if `reaction` is empty. Returns the changed message. */
  async react(message: Message, reaction: string): Promise<Message> {
    await this.client.execute({ case: "react", value: { messageId: message.id, reaction } }, "reacted");
    const others = message.reactions.filter(({ from }) => from !== this.account);
    const own = reaction ? [create(ReactionSchema, { from: this.account, reaction })] : [];
    return { ...message, reactions: [...others, ...own] };
  }

  async edit(message: Message, text: string): Promise<Message> {
    await this.client.execute({ case: "edit", value: { messageId: message.id, text } }, "edited");
    return { ...message, text, editedUs: BigInt(Date.now()) * 1_000n };
  }

  async unsend({ id: messageId, conversation }: Message) {
    await this.client.execute({ case: "unsend", value: { messageId } }, "done");
    this.#queueEvent({ case: "unsent", value: create(UnsentSchema, { messageId, conversation }) });
  }

  /** Adds a conversation, or replaces its old version. */
  put(conversation: Conversation) {
    const others = this.conversations.value.filter(({ id }) => id !== conversation.id);
    this.#show([...others, conversation]);
  }

  /** Loads the current version of a conversation, or removes it if the account is no longer a member. */
  async refresh(id: bigint) {
    const value = { conversation: id };
    const listed = this.client.query({ case: "listConversations", value }, "conversations");
    const { conversations } = await listed.catch((error) => {
      if (error instanceof Refused && error.code === ChatErrorCode.NO_SUCH_CONVERSATION) return { conversations: [] };
      throw error;
    });
    if (conversations[0]) this.put(conversations[0]);
    else this.#show(this.conversations.value.filter((conversation) => conversation.id !== id));
  }

  async loadDetails() {
    this.details.value = await this.client.query({ case: "getAccount", value: {} }, "accountDetails");
  }

  /** Ends the login of this browser. Call `close` afterwards. */
  async endLogin() {
    this.#events.stop(); // This page needn't tell its user that it was logged out.
    const { logins } = await this.client.query({ case: "getAccount", value: {} }, "accountDetails");
    const loginId = logins.find(({ isThis }) => isThis)?.id;
    await this.client.execute({ case: "endLogin", value: { loginId } }, "done");
  }

  /** Closes the session and all subscriptions, for example because the page is closing. */
  close() {
    this.#stopAnnouncing();
    this.#attention.stop();
    this.contacts.leave();
    this.#events.stop();
  }

  #subscribe(session: Session): Events {
    return new Events(session, {
      begun: () => void this.#loadAll(),
      take: (payload) => this.#queueEvent(fromBinary(ChatPushSchema, payload).event),
      ended: () => void this.#renew(session),
    });
  }

  async #renew(session: Session) {
    try {
      const next = await this.client.renew(session);
      this.#events.stop();
      this.#events = this.#subscribe(next);
    } catch (error) {
      this.ended(error);
    }
  }

  async #loadAll(): Promise<void> {
    try {
      await this.#load();
    } catch (error) {
      if (!(error instanceof CallError && error.isTemporary)) return this.ended(error);
      return this.#loadAll(); // No node has responded before the deadline, so try again.
    }
  }

  /** Loads all conversations, and the newest messages of cached timelines. Later events keep them up to date. */
  async #load() {
    const all: Conversation[] = [];
    let pageToken = 0n;
    do {
      const page = await this.client.query({ case: "listConversations", value: { pageToken } }, "conversations");
      all.push(...page.conversations);
      this.#show([...all, ...this.conversations.value.filter((old) => !all.some(({ id }) => id === old.id))]);
      this.isReady.value = true;
      pageToken = page.nextPageToken;
    } while (pageToken);
    this.#show(all);
    for (const [id, timeline] of this.#timelines) {
      const about = this.conversation(id);
      if (timeline.isReady.value) void timeline.reload(about?.unread ? about.readUpTo : undefined);
    }
    this.contacts.ask();
    await this.loadDetails();
  }

  #show(conversations: Conversation[]) {
    const newest = ({ last }: Conversation) => last?.timeUs ?? 0n;
    conversations.sort((a, b) => Number(newest(b) - newest(a)));
    this.conversations.value = conversations;
    this.#events.listenTo(conversations.map(({ topic }) => topic).filter(Boolean));
  }

  #change(id: bigint, change: Partial<Conversation>) {
    const changed = this.conversations.value.map((old) => (old.id === id ? { ...old, ...change } : old));
    this.conversations.value = changed;
  }

  #contactNames() {
    return this.conversations.value.filter(({ isGroup, isDeleted }) => !isGroup && !isDeleted).map(({ name }) => name);
  }

  #queueEvent(event: Event) {
    if (this.#pendingEvents.push(event) > 1) return;
    setTimeout(() => this.#applyPending(), Math.max(0, this.#appliedAt + COLLECT_MS - Date.now()));
  }

  #applyPending() {
    const events = this.#pendingEvents;
    this.#pendingEvents = [];
    this.#appliedAt = Date.now();
    batch(() => this.#applyEvents(events));
  }

  #applyEvents(events: Event[]) {
    const changed = new Map<bigint, Conversation>();
    for (const event of events) this.#applyEvent(event, changed);
    if (changed.size > 0) this.#show(this.conversations.value.map((old) => changed.get(old.id) ?? old));
    for (const timeline of this.#timelines.values()) timeline.publish();
  }

  #applyEvent({ case: kind, value }: Event, changed: Map<bigint, Conversation>) {
    switch (kind) {
      case "message":
      case "edited":
      case "updated":
        return this.#applyMessage(value, changed);
      case "reaction":
        return this.#applyReaction(value.messageId, value.from, value.reaction);
      case "unsent":
        this.#timelines.get(value.conversation)?.remove(value.messageId);
        if (this.conversation(value.conversation)?.last?.id === value.messageId) void this.refresh(value.conversation);
        return;
      case "conversationChanged":
        return void this.refresh(value.conversation);
      case "typing":
        // Groups also push the notices of this account.
        return void (value.from !== this.account && this.contacts.takeTyping(value.conversation, value));
      case "presence":
        return this.contacts.takePresence(value);
      case "loggedOut":
        return void this.#renew(this.client.session);
      case "accountDeleted":
        return this.ended(new Error("This account has been deleted."));
    }
  }

  #applyMessage(message: Message, changed: Map<bigint, Conversation>) {
    const { id, conversation: where, from } = message;
    this.#timelines.get(where)?.take(message);
    const old = changed.get(where) ?? this.conversation(where);
    if (!old) return void this.#addConversation(message);
    const newest = old.last?.id ?? 0n;
    if (id < newest) return;
    const next = { ...old, last: message };
    changed.set(where, next);
    if (id === newest) return;
    this.contacts.stopTyping(where, from);
    if (from === this.account) Object.assign(next, { unread: 0, mentions: 0, readUpTo: id });
    else if (isNews(message, this.account)) {
      this.#attention.arrived(id);
      if (id > old.readUpTo) next.unread += 1;
      if (id > old.readUpTo && isMentioned(this.account, message)) next.mentions += 1;
      this.came(message, next);
    }
  }

  /** Loads the conversation of a message that belongs to a new one. */
  async #addConversation(message: Message) {
    await this.refresh(message.conversation);
    const about = this.conversation(message.conversation);
    if (about && message.from !== this.account) this.came(message, about);
  }

  /** Applies a reaction in a conversation of two accounts. Such events name the message, but not the conversation. */
  #applyReaction(id: bigint, from: string, reaction: string) {
    const reactions = reaction ? [create(ReactionSchema, { from, reaction })] : [];
    for (const timeline of this.#timelines.values()) timeline.change(id, (old) => ({ ...old, reactions, reaction }));
  }

  async #acknowledged({ text, replyTo, file }: Outgoing, { messageId: id, conversation, timeUs }: Acknowledgement) {
    // Keep the first message of a conversation in the outbox until the page shows the conversation.
    if (!this.conversation(conversation)) return this.refresh(conversation).catch(() => {});
    this.#applyPending();
    // A group may have pushed the message already, with its mentions.
    if (this.#timelines.get(conversation)?.has(id)) return;
    const described = file && { name: file.name, mediaType: file.type, bytes: BigInt(file.size) };
    const sent = { id, conversation, timeUs, from: this.account, text, replyTo, file: described };
    const message = create(MessageSchema, sent);
    this.#queueEvent({ case: "updated", value: message });
  }
}
