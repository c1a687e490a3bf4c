// The page's `Chat` and other accounts, on a simulated cluster. It checks what the page shows and marks as read.

import "./browser";

import { deepEqual, equal, ok } from "node:assert/strict";
import { createPrivateKey, sign } from "node:crypto";
import { afterEach } from "node:test";

import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { effect } from "@preact/signals";

import { keyPair } from "../src/account/keys";
import { type Change, NOWHERE } from "../src/chat/change";
import { Chat } from "../src/chat/chat";
import { type Action, execute, Refused, Restored } from "../src/chat/client";
import { Store } from "../src/chat/store";
import type { Timeline } from "../src/chat/timeline";
import { ChatErrorCode, ChatQuerySchema, ChatRequestSchema, ChatResponseSchema, type Message } from "../src/generated/chat/v1/chat_pb";
import { CallError } from "../src/net/calls";
import { Session } from "../src/net/session";
import { chance, Cluster, pick, simulate } from "./cluster";

/** The account of the page. It also has another device. */
export const ME = "bob";
const ACCOUNTS = [ME, "ann", "carl"];
/** How many messages fit on the screen. */
const VISIBLE = 8;

// All accounts have the same key. Node.js signs faster than the page.
const keys = keyPair(new Uint8Array(32));
const privateKey = createPrivateKey({ key: Buffer.concat([Buffer.from("302e020100300506032b657004220420", "hex"), keys.secret]), format: "der", type: "pkcs8" });
function login(account: string, session: Uint8Array): Action {
  const signature = sign(null, Buffer.concat([Buffer.from("chat.v1 login\0"), session, Buffer.from(account)]), privateKey);
  return { case: "login", value: { account, signature } };
}

Object.assign(globalThis, { fetch: () => Promise.reject(new TypeError("this test has no network")) });

/** Closes the last page. Pages share signals, so an open page would change the next run. */
let closePage = () => {};
afterEach(() => closePage());

export class World {
  readonly advance: (ms: number) => Promise<void>;
  readonly cluster: Cluster;
  chat!: Chat;
  /** The open conversation. */
  timeline: Timeline | undefined;
  /** Sessions of the other accounts, and of the other device of `ME`. */
  #sessions = new Map<string, Uint8Array>();
  /** The messages that were on the screen, and those that were announced, as "LINEAGE ID". */
  #shown = new Set<string>();
  #announced = new Set<string>();
  /** Messages from after the present `Chat` became ready, which it must announce. */
  #due = new Set<bigint>();
  #violations: unknown[] = [];
  #stopWatching = () => {};
  #texts = 0;
  /** The sender and the conversation of each message that nobody has asked to delete, by its id. */
  #kept = new Map<bigint, { account: string; conversation: bigint }>();
  #restore: () => void;

  constructor(seed: number, settings = "") {
    for (const storage of [localStorage, sessionStorage]) storage.clear();
    this.advance = simulate(seed);
    this.cluster = new Cluster(`registration=open\n${settings}`);
    const user = new EventTarget();
    Object.assign(globalThis, { addEventListener: user.addEventListener.bind(user), dispatchEvent: user.dispatchEvent.bind(user) });
    for (const account of ACCOUNTS) {
      this.#sessions.set(account, this.cluster.open());
      this.request(account, { case: "register", value: { account, publicKey: keys.public } });
    }
    this.#logInOthers();
    this.request("ann", { case: "createGroup", value: { name: "team", members: ACCOUNTS } });
    this.#restore = this.cluster.backUp();
    this.cluster.beforeRequest = (request) => this.#record(() => this.#checkMark(fromBinary(ChatRequestSchema, request).action));
  }

  /** Opens the page, or loads it again. */
  async load(isPersistent = true) {
    const again = async () => {
      const session = await Session.open();
      await execute(session, login(ME, session.id), "loggedIn");
      return session;
    };
    const enter = (session: Session) => {
      const came = ({ id }: Message) => {
        this.#record(() => ok(!this.#announced.has(`${session.lineage} ${id}`), `message ${id} is announced twice`));
        this.#announced.add(`${session.lineage} ${id}`);
      };
      // As in app.ts.
      const ended = (error: unknown) => (error instanceof Restored ? enter(error.session) : this.#violations.push(error));
      this.chat?.close();
      this.#stopWatching();
      [this.timeline, this.#due] = [undefined, new Set()];
      this.chat = new Chat({ account: ME, session, again }, new Store(ME, isPersistent), came, ended);
      closePage = () => this.chat.close();
    };
    this.chat?.close();
    this.cluster.isCutOff = false;
    let session: Session | undefined;
    void again().then((opened) => (session = opened));
    while (!session) await this.advance(100);
    enter(session);
  }

  request(account: string, action: Action) {
    const request = toBinary(ChatRequestSchema, create(ChatRequestSchema, { action }));
    const { result } = fromBinary(ChatResponseSchema, this.cluster.execute(this.#sessions.get(account)!, request));
    if (result.case === "sent" && account !== ME && this.chat?.isReady.value) this.#due.add(result.value.messageId);
    if (result.case === "sent") this.#kept.set(result.value.messageId, { account, conversation: result.value.conversation });
    return result;
  }

  /** Creates an account, which sends one message to `ME`. */
  greetAs(account: string) {
    const session = this.cluster.open();
    this.#sessions.set(account, session);
    this.request(account, { case: "register", value: { account, publicKey: keys.public } });
    this.request(account, login(account, session));
    equal(this.request(account, { case: "post", value: { to: ME, text: "Hello" } }).case, "sent");
  }

  /** Gives an account a new password, which has the same key as the old one. */
  changePassword(account: string) {
    const signed = Buffer.concat([Buffer.from("chat.v1 password\0"), this.#sessions.get(account)!, keys.public, Buffer.from(account)]);
    const value = { account, publicKey: keys.public, signature: sign(null, signed, privateKey) };
    equal(this.request(account, { case: "changePassword", value }).case, "done");
  }

  conversations(account: string) {
    const result = this.#query(account, { case: "listConversations", value: {} });
    return result.case === "conversations" ? result.value.conversations : [];
  }

  history(account: string, conversation: bigint, afterId = 0n, beforeId = 0n): Message[] {
    const result = this.#query(account, { case: "listHistory", value: { conversation, afterId, beforeId, pageSize: 1_000 } });
    if (result.case !== "messages") return [];
    const { messages, more } = result.value;
    return more && !afterId ? [...this.history(account, conversation, 0n, messages[0].id), ...messages] : messages;
  }

  /** Opens a conversation, as view/conversation.tsx does. */
  open(id: bigint) {
    const [about, timeline] = [this.chat.conversation(id)!, (this.timeline = this.chat.timeline(id))];
    this.#attempt(timeline.open(about.unread ? about.readUpTo : undefined));
    this.#stopWatching();
    // No edited message may go back to an earlier text, and no deleted message may come back. Texts begin with a number.
    const versions = new Map<bigint, number>();
    let before: readonly Message[] = [];
    this.#stopWatching = effect(() => {
      const messages = timeline.messages.value;
      for (const { id, text } of messages) {
        this.#record(() => ok(!(parseInt(text) < versions.get(id)!), `an old version of message ${id} is shown again`));
        versions.set(id, parseInt(text));
      }
      const isInside = (id: bigint) => messages[0]?.id < id && id < messages.at(-1)!.id;
      for (const { id } of before) if (isInside(id) && !messages.some((message) => message.id === id)) versions.set(id, Infinity);
      before = messages;
    });
  }

  /** Lets another account, the other device or the page change something. */
  change() {
    const account = pick(ACCOUNTS)!;
    const isPage = account === ME && chance(0.6);
    const about = pick(isPage ? this.chat.conversations.value : this.conversations(account));
    const [conversation, other] = [about?.id ?? 0n, pick(ACCOUNTS)!];
    const recent = this.history(account, conversation).slice(chance(0.7) ? -6 : 0);
    const [messageId, ownId] = [pick(recent)?.id, pick(recent.filter(({ from }) => from === account))?.id];
    const text = () => `${++this.#texts} ${pick(["", "", `@${ME}`])}`;
    if (chance(0.4)) {
      const post = about && chance(0.8) ? { conversation, to: about.name } : { conversation: 0n, to: other };
      if (isPage) return this.chat.outbox.add(post.conversation ? about! : { id: 0n, name: other, isGroup: false }, { kind: "post", text: text() });
      const replyTo = post.conversation && chance(0.2) ? messageId : 0n;
      // A burst fills more than a page of history, or more than the window.
      for (let left = chance(0.04) ? pick([70, 250])! : 1; left > 0; left -= 1) this.request(account, { case: "post", value: { ...post, replyTo, text: text() } });
      return;
    }
    const action = pick<Action>([
      { case: "react", value: { messageId, reaction: pick(["", "+", "!"]) } },
      { case: "unsend", value: { messageId: ownId } },
      { case: "invite", value: { conversation, accounts: ACCOUNTS } },
      // An edit that the page repeats late would look like an old version.
      isPage ? { case: "mute", value: { conversation, isMuted: chance(0.5) } } : { case: "edit", value: { messageId: ownId, text: text() } },
      pick<Action>([
        { case: "leaveGroup", value: { conversation } },
        { case: "removeMember", value: { conversation, account: other } },
        { case: "renameGroup", value: { conversation, name: text() } },
        { case: "createGroup", value: { name: text(), members: [other] } },
        isPage ? { case: "leaveGroup", value: { conversation } } : { case: "readUpTo", value: { conversation, messageId } },
        isPage ? { case: "unsend", value: { messageId: ownId } } : { case: "deleteMessages", value: { messageIds: [messageId ?? 0n] } },
      ])!,
    ])!;
    if (action.case === "unsend") this.#kept.delete(ownId ?? 0n);
    if (action.case === "deleteMessages") this.#kept.delete(messageId ?? 0n);
    if (isPage) this.chat.outbox.add(action.case === "createGroup" ? NOWHERE : (about ?? NOWHERE), { kind: action.case, ...action.value } as Change);
    else this.request(account, action);
  }

  /** Lets carl write notes to himself until the chat is full. Returns a function that takes them back. */
  fill() {
    const notes: bigint[] = [];
    for (const bytes of [16_000, 1_000, 10]) {
      const post = () => this.request("carl", { case: "post", value: { to: "carl", text: "x".repeat(bytes) } });
      let result = post();
      for (; result.case === "sent"; result = post()) notes.push(result.value.messageId);
      equal(result.case === "error" && result.value.code, ChatErrorCode.LIMIT_REACHED);
    }
    return () => {
      for (const messageId of notes) if (this.#kept.delete(messageId)) this.request("carl", { case: "unsend", value: { messageId } });
    };
  }

  /** Checks that each sender still has the messages that nobody has asked to delete, except in groups that it has left. */
  #checkKept() {
    for (const [id, { account, conversation }] of this.#kept) {
      const result = this.#query(account, { case: "listHistory", value: { conversation, beforeId: id + 1n, pageSize: 1 } });
      const isAccount = conversation <= ACCOUNTS.length;
      if (result.case === "messages" || isAccount) equal(result.case === "messages" && result.value.messages[0]?.id, id, `message ${id} is lost`);
    }
  }

  /** Lets the user open a conversation, jump, scroll or read. */
  look() {
    dispatchEvent(new Event("keydown"));
    const { chat, timeline } = this;
    const about = timeline && chat.conversation(timeline.conversation);
    if (!about || timeline !== chat.timeline(about.id) || chance(0.15)) {
      const next = pick(chat.conversations.value);
      return next && this.open(next.id);
    }
    if (!timeline.isReady.value) return;
    const messages = timeline.messages.value;
    const [firstUnread, end] = [messages.findIndex(({ id }) => id > about.readUpTo), messages.length - VISIBLE];
    const top = Math.max(0, Math.min(end, pick([firstUnread, firstUnread, end, Math.floor(Math.random() * end)])!));
    const visible = messages.slice(top, top + VISIBLE);
    if (visible.length === 0) return;
    // As in view/scroller.ts.
    [timeline.firstVisible, timeline.isFollowing] = [visible[0].id, top >= end && !timeline.hasNewer.value];
    this.show(visible);
    const found = () => pick(this.history(ME, about.id))?.id ?? 0n;
    if (chance(0.5)) this.#attempt(pick([() => timeline.loadOlder(), () => timeline.loadNewer(), () => timeline.loadLatest(), () => timeline.loadAround(found())])!());
  }

  /** Puts messages of the open conversation into the viewport. */
  show(visible: readonly Message[], { isCovered = false, hasFocus = true } = {}) {
    const timeline = this.timeline!;
    for (const { id } of visible) this.#shown.add(`${this.chat.client.session.lineage} ${id}`);
    // The page measures its viewport anew. This one is only valid while the timeline has the same messages.
    const ids = () => String(timeline.messages.value.map(({ id }) => id));
    const before = ids();
    const viewport = { timeline, first: visible[0].id, last: visible.at(-1)!.id, isCovered, hasFocus };
    this.chat.reading.look(() => (ids() === before ? viewport : undefined));
  }

  /** Restores the last backup. */
  restore() {
    this.#restore();
    this.#due.clear();
    this.#kept.clear();
    for (const account of ACCOUNTS) this.#sessions.set(account, this.cluster.open());
    this.#logInOthers();
  }

  /** Lets the other device of `ME` end the page's logins. The page can log in again. */
  logOutPage(): void {
    const result = this.#query(ME, { case: "getAccount", value: {} });
    const logins = result.case === "accountDetails" ? result.value.logins : [];
    for (const { id, isThis } of logins) if (!isThis) this.request(ME, { case: "endLogin", value: { loginId: id } });
  }

  async disturb() {
    const { cluster } = this;
    await pick<() => unknown>([
      () => (cluster.isCutOff = true),
      () => (cluster.isCutOff = true),
      () => (cluster.lossRate = pick([0.3, 1])!),
      () => cluster.expire(this.chat.client.session.id),
      () => cluster.swap(),
      () => this.changePassword(pick(ACCOUNTS)!),
      () => (chance(0.5) ? (this.#restore = cluster.backUp()) : this.restore()),
      () => (chance(0.5) ? this.load() : this.logOutPage()),
    ])!();
  }

  /** Ends the faults, lets the page catch up, and compares it with the module. */
  async check() {
    // Only after a lost event may the page wait for its next poll, 30 s later.
    const waitMs = this.cluster.lossRate > 0 ? 45_000 : 15_000;
    Object.assign(this.cluster, { isCutOff: false, lossRate: 0 });
    dispatchEvent(new Event("keydown"));
    await this.advance(waitMs);
    dispatchEvent(new Event("keydown"));
    await this.advance(8_000);
    if (this.#violations.length > 0) throw this.#violations[0];
    this.#checkKept();
    const byId = (a: { id: bigint }, b: { id: bigint }) => Number(a.id - b.id);
    const conversations = this.conversations(ME).sort(byId);
    // The list shows only these fields of the last message.
    const listed = ({ last, ...about }: (typeof conversations)[0]) => ({ ...about, last: [last?.id, last?.text] });
    deepEqual([...this.chat.conversations.value].sort(byId).map(listed), conversations.map(listed));
    deepEqual(this.chat.outbox.entries.value.filter(({ error }) => !error), []);
    const names = conversations.filter(({ isGroup }) => isGroup).map(({ name }) => name);
    equal(new Set(names).size, names.length, "a group was created twice");
    for (const { id, isGroup } of conversations) {
      const history = this.history(ME, id);
      const texts = history.filter(({ notice }) => !notice).map(({ text }) => text);
      equal(new Set(texts).size, texts.length, "a message was sent twice");
      for (const { id, unread } of history) {
        ok(!unread || !this.#due.has(id) || this.#announced.has(`${this.cluster.lineage} ${id}`), `message ${id} wasn't announced`);
      }
      const { messages: { value: loaded }, hasOlder, hasNewer, isReady } = this.chat.timeline(id);
      if (!isReady.value) continue;
      const expected = history.filter(({ id }) => (!hasOlder.value || id >= loaded[0].id) && (!hasNewer.value || id <= loaded.at(-1)!.id));
      deepEqual(loaded.map(({ id }) => id), expected.map(({ id }) => id), `the page shows other messages in conversation ${id}`);
      // The feed lists no change of `unread`, nor of a quoted message that the account has deleted from its mailbox.
      const isFollowed = ({ replyTo }: Message) => isGroup || history.some(({ id }) => id === replyTo?.messageId);
      const comparable = (message: Message) => ({ ...message, unread: false, replyTo: isFollowed(message) && message.replyTo });
      deepEqual(loaded.map(comparable), expected.map(comparable));
    }
  }

  #checkMark({ case: kind, value }: Action) {
    if (kind !== "readUpTo") return;
    for (const { id, unread } of this.history(ME, value.conversation!)) {
      ok(!unread || id > value.messageId! || this.#shown.has(`${this.cluster.lineage} ${id}`), `message ${id} is marked as read, but wasn't shown`);
    }
  }

  #logInOthers() {
    for (const [account, session] of this.#sessions) this.request(account, login(account, session));
  }

  #query(account: string, action: MessageInitShape<typeof ChatQuerySchema>["action"]) {
    const query = toBinary(ChatQuerySchema, create(ChatQuerySchema, { action }));
    return fromBinary(ChatResponseSchema, this.cluster.query(this.#sessions.get(account)!, query)).result;
  }

  /** Runs an assertion inside the page's code, which must not catch its failure. */
  #record(assertion: () => void) {
    try {
      assertion();
    } catch (error) {
      this.#violations.push(error);
    }
  }

  /** Ignores the errors that the user would see. */
  #attempt(done: Promise<unknown>) {
    done.catch((error) => error instanceof Refused || error instanceof Restored || error instanceof CallError || this.#violations.push(error));
  }
}

/** Opens a page, and lets ann send three messages to the group. */
export async function withThreeUnread(settings?: string) {
  const world = new World(1, settings);
  await world.load();
  const [{ id: conversation, last }] = world.conversations(ME);
  world.request(ME, { case: "readUpTo", value: { conversation, messageId: last!.id } });
  for (const text of ["one", "two", "three"]) world.request("ann", { case: "post", value: { conversation, text } });
  await world.advance(3_000);
  equal(world.chat.unread.value, 3);
  return { world, conversation, ids: world.history(ME, conversation, last!.id).map(({ id }) => id) };
}
