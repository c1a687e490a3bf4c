// Drives the page's `Chat` against the real module, with random changes and faults. `SEEDS=17 npm test` repeats one
// run, and `SEEDS=1-500 npm test` tries more.

import "./browser";

import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { createPrivateKey, sign } from "node:crypto";
import { afterEach, test } from "node:test";

import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { effect } from "@preact/signals";

import { keyPair } from "../src/account/keys";
import { Chat } from "../src/chat/chat";
import { type Action, execute, Refused, Restored, type Result } from "../src/chat/client";
import type { Outgoing } from "../src/chat/outbox";
import type { Timeline } from "../src/chat/timeline";
import { ChatErrorCode, ChatQuerySchema, ChatRequestSchema, ChatResponseSchema, type Message } from "../src/generated/chat/v1/chat_pb";
import { CallError } from "../src/net/calls";
import { Session } from "../src/net/session";
import { chance, Cluster, pick, simulate } from "./cluster";

const STEPS = 150;
/** The account of the page. It also has another device. */
const ME = "bob";
const ACCOUNTS = [ME, "ann", "carl"];
/** How many messages fit on the screen. */
const VISIBLE = 8;
/** The results of the page's requests, unless that is the conversation. */
const RESULTS: Record<string, Result["case"]> = { react: "reacted", unsend: "done", leaveGroup: "done", deleteMessages: "deleted" };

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

class World {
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
  async load() {
    const again = async () => {
      const session = await Session.open();
      await execute(session, login(ME, session.id), "loggedIn");
      return session;
    };
    const enter = (session: Session, unsent?: readonly Outgoing[]) => {
      const came = ({ id }: Message) => {
        this.#record(() => ok(!this.#announced.has(`${session.lineage} ${id}`), `message ${id} is announced twice`));
        this.#announced.add(`${session.lineage} ${id}`);
      };
      // As in app.ts.
      const ended = (error: unknown) => (error instanceof Restored ? enter(error.session, this.chat.outbox.items.value) : this.#violations.push(error));
      this.chat?.close();
      this.#stopWatching();
      [this.timeline, this.#due] = [undefined, new Set()];
      this.chat = new Chat({ account: ME, session, again }, came, ended, unsent);
      closePage = () => this.chat.close();
    };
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

  history(account: string, conversation: bigint, afterId = 0n) {
    const result = this.#query(account, { case: "listHistory", value: { conversation, afterId, pageSize: 1_000 } });
    return result.case === "messages" ? result.value.messages : [];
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
      if (isPage) return this.chat.outbox.add({ ...post, text: text() });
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
        isPage ? { case: "leaveGroup", value: { conversation } } : { case: "createGroup", value: { name: text(), members: [other] } },
        isPage ? { case: "leaveGroup", value: { conversation } } : { case: "readUpTo", value: { conversation, messageId } },
        { case: "deleteMessages", value: { messageIds: [messageId ?? 0n] } },
      ])!,
    ])!;
    if (action.case === "unsend") this.#kept.delete(ownId ?? 0n);
    if (action.case === "deleteMessages") this.#kept.delete(messageId ?? 0n);
    if (isPage) this.#attempt(this.chat.execute(action, RESULTS[action.case!] ?? "conversation"));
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
    for (const { id } of visible) this.#shown.add(`${chat.client.session.lineage} ${id}`);
    chat.read(about.id, visible[0].id, visible.at(-1)!.id);
    const found = () => pick(this.history(ME, about.id))?.id ?? 0n;
    if (chance(0.5)) this.#attempt(pick([() => timeline.loadOlder(), () => timeline.loadNewer(), () => timeline.loadLatest(), () => timeline.loadAround(found())])!());
  }

  async disturb() {
    const { cluster } = this;
    const restore = () => {
      this.#restore();
      this.#due.clear();
      this.#kept.clear();
      for (const account of ACCOUNTS) this.#sessions.set(account, cluster.open());
      this.#logInOthers();
    };
    const logOut = () => {
      const result = this.#query(ME, { case: "getAccount", value: {} });
      const logins = result.case === "accountDetails" ? result.value.logins : [];
      for (const { id, isThis } of logins) if (!isThis) this.request(ME, { case: "endLogin", value: { loginId: id } });
    };
    await pick<() => unknown>([
      () => (cluster.isCutOff = true),
      () => (cluster.isCutOff = true),
      () => (cluster.lossRate = pick([0.3, 1])!),
      () => cluster.expire(this.chat.client.session.id),
      () => cluster.swap(),
      () => this.changePassword(pick(ACCOUNTS)!),
      () => (chance(0.5) ? (this.#restore = cluster.backUp()) : restore()),
      () => (chance(0.5) ? this.load() : logOut()),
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
    deepEqual(this.chat.outbox.items.value.filter(({ error }) => !error), []);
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

const [first, last = first] = (process.env.SEEDS ?? "1-20").split("-").map(Number);
for (let seed = first; seed <= last; seed += 1) {
  test(`the page shows what the module has, and marks only what it has shown (SEEDS=${seed})`, async () => {
    const world = new World(seed, "max_stored_bytes=1000000");
    await world.load();
    let free = () => {};
    for (let step = 1; step <= STEPS; step += 1) {
      // The chat is full during one of the checks.
      if (step === 40) free = world.fill();
      if (step === 51) free();
      if (chance(0.08)) await world.disturb();
      if (chance(0.1)) world.cluster.isCutOff = false;
      if (chance(0.6)) world.look();
      do world.change();
      while (chance(0.5));
      await world.advance(pick([0, 5, 20, 100, 100, 1_000])!);
      if (step % 25 === 0) await world.check();
    }
  });
}

/** Opens a page, and lets ann send three messages to the group. */
async function withThreeUnread(settings?: string) {
  const world = new World(1, settings);
  await world.load();
  const [{ id: conversation, last }] = world.conversations(ME);
  world.request(ME, { case: "readUpTo", value: { conversation, messageId: last!.id } });
  for (const text of ["one", "two", "three"]) world.request("ann", { case: "post", value: { conversation, text } });
  await world.advance(3_000);
  equal(world.chat.unread.value, 3);
  return { world, conversation, ids: world.history(ME, conversation, last!.id).map(({ id }) => id) };
}

test("the badge counts down if the first unread message is taken back", async () => {
  const { world, ids } = await withThreeUnread();
  world.request("ann", { case: "unsend", value: { messageId: ids[0] } });
  await world.advance(3_000);
  equal(world.chat.unread.value, 2);
});

test("the page shows what was sent to a group's new topic while it was away", async () => {
  const { world, conversation } = await withThreeUnread();
  world.open(conversation);
  await world.advance(3_000);
  world.cluster.isCutOff = true;
  world.request("carl", { case: "leaveGroup", value: { conversation } });
  world.request("ann", { case: "post", value: { conversation, text: "The meeting is at 3" } });
  await world.advance(5_000);
  world.cluster.isCutOff = false;
  await world.advance(5_000); // That is before the next poll.
  equal(world.timeline!.messages.value.at(-1)!.text, "The meeting is at 3");
});

test("the page says that it is stale while the module has no feed, and catches up afterwards", async () => {
  const { world, conversation } = await withThreeUnread();
  const unknown = toBinary(ChatResponseSchema, create(ChatResponseSchema, { result: { case: "error", value: { code: ChatErrorCode.UNKNOWN_ACTION } } }));
  world.cluster.intercept = (query) => (fromBinary(ChatQuerySchema, query).action.case === "listChanges" ? unknown : undefined);
  world.request("ann", { case: "post", value: { conversation, text: "four" } });
  await world.advance(3_000);
  equal(world.chat.feed.isUnsupported.value, true);
  world.cluster.intercept = undefined;
  world.cluster.swap();
  await world.advance(35_000);
  deepEqual([world.chat.feed.isUnsupported.value, world.chat.unread.value], [false, 4]);
});

test("the page follows a group's topic after a member has changed the password", async () => {
  const { world, conversation } = await withThreeUnread();
  const { topic } = world.chat.conversation(conversation)!;
  world.changePassword("carl");
  await world.advance(3_000);
  ok(world.chat.conversation(conversation)!.topic !== topic);
  world.request("ann", { case: "post", value: { conversation, text: "four" } });
  await world.advance(3_000); // That is before the next poll.
  equal(world.chat.unread.value, 4);
});

test("counts of unread messages and mentions are exact above 100", async () => {
  const { world, conversation } = await withThreeUnread();
  for (let sent = 0; sent < 150; sent += 1) world.request("ann", { case: "post", value: { conversation, text: `@${ME}` } });
  await world.advance(3_000);
  deepEqual([world.chat.unread.value, world.chat.conversation(conversation)!.mentions], [153, 150]);
});

test("marking all as read takes one request, and leaves a message that the page doesn't know", async () => {
  const { world, conversation } = await withThreeUnread();
  world.greetAs("dora");
  await world.advance(3_000);
  equal(world.chat.unread.value, 4);
  const requests: unknown[] = [];
  world.cluster.beforeRequest = (request) => requests.push(fromBinary(ChatRequestSchema, request).action.case);
  world.request("ann", { case: "post", value: { conversation, text: "four" } });
  await Promise.all([world.chat.markAllRead(), world.advance(3_000)]);
  deepEqual([requests, world.chat.unread.value, world.chat.conversation(conversation)!.unread], [["readMany"], 1, 1]);
});

test("marking all as read continues after 1,000 conversations", async () => {
  const { world } = await withThreeUnread();
  // Digits would make some names look alike.
  for (let n = 0; n < 1_001; n += 1) world.greetAs(`guest-${String(n).replace(/\d/g, (digit) => "abcdefghkp"[Number(digit)])}`);
  await world.advance(10_000);
  equal(world.chat.unread.value, 1_004);
  await Promise.all([world.chat.markAllRead(), world.advance(10_000)]);
  equal(world.chat.unread.value, 0);
});

test("a full chat's refusals keep the text and the file, which can be sent once there is space", async () => {
  const { world, conversation } = await withThreeUnread("max_stored_bytes=65536\nmax_file_bytes=65536");
  const [text, file] = ["x".repeat(10_000), new File([new Uint8Array(40_000)], "photo.jpg")];
  const { outbox } = world.chat;
  /** Reading a file isn't on the virtual clock, so this waits for the outbox and not for a time. */
  const flush = async () => {
    while (outbox.items.value.some(({ error }) => !error)) await world.advance(1_000);
  };
  outbox.add({ conversation, to: "team", text: "", file });
  await flush();
  const post = () => world.request("ann", { case: "post", value: { conversation, text } });
  let refusal = post();
  for (let left = 10; left > 0 && refusal.case === "sent"; left -= 1) refusal = post();
  ok(refusal.case === "error");
  equal(refusal.value.code, ChatErrorCode.LIMIT_REACHED);

  outbox.add({ conversation, to: "team", text });
  outbox.add({ conversation, to: "team", text: "", file });
  await flush();
  const [refusedText, refusedFile] = outbox.items.value;
  deepEqual([refusedText.text, refusedText.error], [text, refusal.value.message]);
  ok(refusedFile.file === file && refusedFile.error);

  for (const { id: messageId, from } of world.history(ME, conversation)) world.request(from, { case: "unsend", value: { messageId } });
  for (const { key } of outbox.items.value) outbox.retry(key, conversation);
  await flush();
  const stored = world.history(ME, conversation).filter(({ notice }) => !notice);
  deepEqual([outbox.items.value, stored.map(({ text, file }) => file?.name ?? text).sort()], [[], ["photo.jpg", text]]);
});

test("ending a login that has already ended fails, and updates the list of logins", async () => {
  const { world } = await withThreeUnread();
  const others = () => world.chat.details.value!.logins.filter(({ isThis }) => !isThis);
  const [{ id: loginId }] = others();
  equal(world.request(ME, { case: "endLogin", value: { loginId } }).case, "done");
  await Promise.all([rejects(world.chat.endLogin(loginId), /already ended/), world.advance(3_000)]);
  deepEqual(others(), []);
});
