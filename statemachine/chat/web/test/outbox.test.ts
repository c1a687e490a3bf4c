// Tests the outbox and the drafts against the real module.

import "./browser";

import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";

import { fromBinary } from "@bufbuild/protobuf";
import { clear, createStore } from "idb-keyval";

import { type Change, NOWHERE } from "../src/chat/change";
import type { Action } from "../src/chat/client";
import { holdFile } from "../src/chat/local-files";
import type { Entry } from "../src/chat/outbox";
import { eraseStore } from "../src/chat/store";
import { StoredOutbox } from "../src/chat/unsent";
import { ChatRequestSchema } from "../src/generated/chat/v1/chat_pb";
import { hex } from "../src/hex";
import { ME, withThreeUnread, type World } from "./world";

/** Opens a page that is in the group `team`. */
async function inTeam() {
  const { world, conversation, ids } = await withThreeUnread();
  const team = world.chat.conversation(conversation)!;
  /** Reading a file isn't on the virtual clock, so tests wait for a condition and not for a time. */
  const until = async (isTrue: () => boolean, stepMs = 100) => {
    for (let left = 10_000; !isTrue(); left -= 1) {
      ok(left > 0, `it never happens that ${isTrue}`);
      await world.advance(stepMs);
    }
  };
  const flush = async () => {
    await world.advance(1_000);
    await until(() => world.chat.outbox.entries.value.every(({ error }) => error));
  };
  const add = (change: Change) => world.chat.outbox.add(team, change);
  const post = (text: string, file?: File) => add({ kind: "post", text, file: file && holdFile(file, false) });
  const own = () => world.history(ME, conversation).filter(({ from }) => from === ME);
  const sent = () => own().map(({ text, file }) => file?.name ?? text);
  /** Calls `act` just before the module executes the page's next request of a kind. */
  const atRequest = (kind: string, act: () => void) => {
    world.cluster.beforeRequest = (request) => {
      if (fromBinary(ChatRequestSchema, request).action.case !== kind) return;
      world.cluster.beforeRequest = undefined;
      act();
    };
  };
  /** Lets the module execute the next request of a kind, and cuts the page off before the response. */
  const loseResponse = async (kind: string) => {
    atRequest(kind, () => (world.cluster.isCutOff = true));
    await until(() => world.cluster.isCutOff);
  };
  const errors = () => world.chat.outbox.entries.value.map(({ error }) => error);
  const unknowns = () => world.chat.outbox.entries.value.map(({ isUnknown }) => isUnknown);
  /** Copies the local storage. Returns a function that crashes the browser, which loses all later writes, and opens the page again. */
  const flushStorage = () => {
    const flushed = { ...localStorage };
    return async () => {
      world.chat.close();
      localStorage.clear();
      Object.assign(localStorage, flushed);
      await world.load();
      await flush();
    };
  };
  /** Lets another tab take the page's outbox, and close with `entry`. Waits until the page has adopted that. */
  const adoptBack = async (entry: Entry) => {
    const { store } = world.chat;
    for (const name of store.namesAfter("outbox ")) store.set(`outbox ${name}`, undefined);
    const other = new StoredOutbox(store);
    other.save([entry]);
    other.release();
    await until(() => other.load().length === 0);
  };
  return { world, team, ids, until, flush, add, post, own, sent, atRequest, loseResponse, errors, unknowns, flushStorage, adoptBack };
}

const photo = new File([new Uint8Array(40_000)], "photo.jpg");

test("edits, deletions, reactions and texts from an outage survive a reload", async () => {
  const { world, team, ids, flush, add, post, own, sent, errors } = await inTeam();
  for (const text of ["tpyo", "regret"]) post(text);
  await flush();
  const [typo, regret] = own();
  world.cluster.isCutOff = true;
  add({ kind: "edit", messageId: typo.id, text: "typo" });
  add({ kind: "unsend", messageId: regret.id });
  add({ kind: "react", messageId: ids[0], reaction: "+" });
  add({ kind: "mute", isMuted: true });
  for (const text of ["a", "b"]) post(text);
  await world.advance(5_000);
  await world.load();
  await flush();
  deepEqual([sent(), errors()], [["typo", "a", "b"], []]);
  deepEqual([world.history(ME, team.id, ids[0] - 1n)[0].reactions.length, world.conversations(ME)[0].isMuted], [1, true]);
});

for (const how of ["is reloaded", "is offline until its session has expired"]) {
  test(`no change runs twice or is reported as failed, if its response is lost and the page ${how}`, async () => {
    const { world, flush, errors, loseResponse } = await inTeam();
    const run = async (place: typeof NOWHERE, change: Change) => {
      world.chat.outbox.add(place, change);
      await loseResponse(change.kind);
      if (how === "is reloaded") await world.load();
      else {
        await world.advance(16 * 60_000);
        world.cluster.expire(world.chat.client.session.id);
        world.cluster.isCutOff = false;
        await flush();
        const [{ key, isUnknown }] = world.chat.outbox.entries.value;
        equal(isUnknown, true, change.kind);
        world.chat.outbox.remove(key);
      }
      await flush();
      deepEqual(errors(), [], change.kind);
    };
    await run(NOWHERE, { kind: "createGroup", name: "own", members: ["ann"] });
    const [group, ...twins] = world.conversations(ME).filter(({ name }) => name === "own");
    deepEqual(twins, []);
    await run(group, { kind: "post", text: "Hello" });
    await run(group, { kind: "post", text: "Hello" });
    await run(group, { kind: "post", text: "", file: holdFile(photo, false) });
    await run({ id: 0n, name: "carl", isGroup: false }, { kind: "post", text: "First" });
    const messageId = world.history(ME, group.id)[1].id;
    await run(group, { kind: "edit", messageId, text: "Hi" });
    await run(group, { kind: "unsend", messageId });
    await run(group, { kind: "renameGroup", name: "ours" });
    await run(group, { kind: "invite", accounts: ["carl"] });
    await run(group, { kind: "setAdmin", account: "ann", isAdmin: true });
    await run(group, { kind: "removeMember", account: "carl" });
    await run(group, { kind: "leaveGroup" });
    equal(world.history("ann", group.id).length, 8, "two messages and six notices");
    equal(world.history(ME, world.conversations(ME).find(({ name }) => name === "carl")!.id).length, 1);
  });
}

test("a session that expires while the page is offline is replaced, and the page catches up and sends once", async () => {
  const { world, team, flush, post, sent, errors } = await inTeam();
  const { session } = world.chat.client;
  world.cluster.isCutOff = true;
  post("from the tunnel");
  await world.advance(16 * 60_000);
  world.cluster.expire(session.id);
  world.request("ann", { case: "post", value: { conversation: team.id, text: "four" } });
  world.cluster.isCutOff = false;
  await flush();
  deepEqual([sent(), errors(), world.chat.client.session !== session], [["from the tunnel"], [], true]);
  equal(world.chat.conversation(team.id)!.unread, world.conversations(ME)[0].unread);
  await world.check();
});

for (const kind of ["edit", "unsend"] as const) {
  test(`a message without a response isn't sent again after another device's ${kind}, unless the user says so`, async () => {
    const { world, team, flush, post, own, sent, loseResponse, errors } = await inTeam();
    post("tpyo");
    await loseResponse("post");
    world.request(ME, { case: kind, value: { messageId: own()[0].id, text: "typo" } } as Action);
    world.cluster.expire(world.chat.client.session.id);
    await world.load();
    await flush();
    const [{ key, isUnknown }] = world.chat.outbox.entries.value;
    deepEqual([sent().includes("tpyo"), isUnknown], [false, true]);
    world.chat.outbox.retry(key, team);
    await flush();
    deepEqual([sent().at(-1), errors()], ["tpyo", []]);
  });
}

for (const hasExpired of [false, true]) {
  test(`a lost request isn't mistaken for another device's equal message, ${hasExpired ? "after" : "before"} its session expires`, async () => {
    const { world, team, until, flush, post, sent } = await inTeam();
    post("yes");
    await until(() => world.chat.outbox.entries.value[0].session !== undefined, 0.01);
    world.cluster.isCutOff = true;
    await world.advance(1_000);
    deepEqual(sent(), []);
    world.request(ME, { case: "post", value: { conversation: team.id, text: "yes" } });
    if (hasExpired) world.cluster.expire(world.chat.client.session.id);
    await world.load();
    await flush();
    deepEqual([sent(), world.chat.outbox.entries.value.map(({ isUnknown }) => isUnknown)], hasExpired ? [["yes"], [true]] : [["yes", "yes"], []]);
  });

  test(`an edit without a response doesn't undo another device's later edit, ${hasExpired ? "after" : "before"} its session expires`, async () => {
    const { world, flush, add, post, own, sent, loseResponse } = await inTeam();
    post("at 5");
    await flush();
    const messageId = own()[0].id;
    add({ kind: "edit", messageId, text: "at 6" });
    await loseResponse("edit");
    world.request(ME, { case: "edit", value: { messageId, text: "at 7" } });
    if (hasExpired) world.cluster.expire(world.chat.client.session.id);
    await world.load();
    await flush();
    deepEqual(sent(), ["at 7"]);
  });
}

test("a message without a response isn't called unsent after the restore of a backup that has it", async () => {
  const { world, flush, post, loseResponse } = await inTeam();
  post("saved");
  await loseResponse("post");
  world.cluster.backUp()();
  await world.load();
  await flush();
  deepEqual(world.chat.outbox.entries.value.map(({ isUnknown }) => isUnknown), [true]);
});

for (const wasSent of [false, true]) {
  test(`a suspended tab sends a message once that it adopts back from a tab that has ${wasSent ? "sent it" : "only held it"}`, async () => {
    const { world, team, adoptBack, flush, post, sent, errors } = await inTeam();
    await world.advance(20_000);
    world.cluster.isCutOff = true;
    post("mine");
    // Another tab adopts the outbox, and is closed before this tab notices.
    const [entry] = world.chat.outbox.entries.value;
    if (wasSent) world.request(ME, { case: "post", value: { conversation: team.id, text: "mine" } });
    await adoptBack({ ...entry, executedIn: wasSent ? team.id : undefined });
    world.cluster.isCutOff = false;
    await flush();
    deepEqual([sent(), errors()], [["mine"], []]);
  });
}

for (const isHidden of [false, true]) {
  test(`during an outage, a tab shows a closed tab's message ${isHidden ? "when it becomes visible" : "at once"}, and sends it first`, async (t) => {
    const { world, team, flush, post, sent, errors } = await inTeam();
    const document = { hidden: isHidden };
    Object.assign(globalThis, { document });
    t.after(() => Reflect.deleteProperty(globalThis, "document"));
    world.cluster.isCutOff = true;
    const closed = new StoredOutbox(world.chat.store);
    closed.save([{ key: "queued", place: { id: team.id, name: team.name }, change: { kind: "post", text: "first" } }]);
    closed.release();
    for (const [key, newValue] of Object.entries(localStorage)) dispatchEvent(Object.assign(new Event("storage"), { key, newValue }));
    /** IndexedDB isn't on the virtual clock, and takes several turns of the event loop. */
    const settle = async () => {
      for (let turn = 0; turn < 100; turn += 1) await world.advance(1);
    };
    await settle();
    if (isHidden) {
      deepEqual(errors(), []);
      document.hidden = false;
      dispatchEvent(new Event("visibilitychange"));
      await settle();
    }
    deepEqual(errors(), [undefined]);
    post("second");
    world.cluster.isCutOff = false;
    await flush();
    deepEqual(sent(), ["first", "second"]);
  });
}

test("messages of a closed tab and of this tab are sent in the order in which they were written", async (t) => {
  const { world, team, until, flush, post, sent } = await inTeam();
  const now = t.mock.method(Date, "now");
  const began = Date.now();
  world.cluster.isCutOff = true;
  const closed = new StoredOutbox(world.chat.store);
  for (const number of [1, 2, 4]) {
    now.mock.mockImplementation(() => began + number);
    post(`${number}`);
  }
  now.mock.restore();
  const place = { id: team.id, name: team.name };
  closed.save([3, 5].map((number) => ({ key: `${number}`, place, addedAt: began + number, change: { kind: "post", text: `${number}` } })));
  closed.release();
  await until(() => closed.load().length === 0);
  world.cluster.isCutOff = false;
  await flush();
  deepEqual(sent(), ["1", "2", "3", "4", "5"]);
});

for (const outage of ["isCutOff", "lacksMajority"] as const) {
  test(`a message that waits while the page ${outage} lets a closed tab's older message go first`, async () => {
    const { world, team, until, flush, post, sent } = await inTeam();
    await flush();
    world.cluster[outage] = true;
    const closed = new StoredOutbox(world.chat.store);
    closed.save([{ key: "1", place: { id: team.id, name: team.name }, addedAt: Date.now() - 1_000, change: { kind: "post", text: "1" } }]);
    post("2");
    await world.advance(500);
    closed.release();
    dispatchEvent(new Event("visibilitychange"));
    await until(() => closed.load().length === 0, 1);
    world.cluster[outage] = false;
    await flush();
    deepEqual(sent(), ["1", "2"]);
  });
}

test("a message isn't lost if its tab adds it while another tab adopts the outbox", async () => {
  const { world, flush, post, sent } = await inTeam();
  post("first");
  // The other tab has read the entries, and removes them after this callback.
  await new StoredOutbox(world.chat.store).adoptOthers(() => (post("second"), true));
  await flush();
  deepEqual(sent(), ["first", "second"]);
});

for (const [when, close] of Object.entries({
  "it was queued": undefined,
  "its page was closed": (world: World) => world.chat.close(),
})) {
  test(`a sent message isn't sent again if a crash loses all writes since ${when}`, async () => {
    const { world, team, flush, post, sent, unknowns, flushStorage } = await inTeam();
    post("once");
    close?.(world);
    const crash = flushStorage();
    if (close) await world.load();
    await flush();
    deepEqual(sent(), ["once"]);
    await crash();
    deepEqual([sent(), unknowns()], [["once"], [true]]);
    // The doubt outlasts a reload, and only the user ends it.
    await world.load();
    await flush();
    deepEqual([sent(), unknowns()], [["once"], [true]]);
    world.chat.outbox.retry(world.chat.outbox.entries.value[0].key, team);
    await flush();
    deepEqual([sent(), unknowns()], [["once", "once"], []]);
  });
}

test("a refused message that the user has sent again isn't called unsent after a crash", async () => {
  const { world, team, flush, post, sent, unknowns, flushStorage } = await inTeam();
  world.request("ann", { case: "removeMember", value: { conversation: team.id, account: ME } });
  post("once");
  await flush();
  deepEqual(unknowns(), [false]);
  const crash = flushStorage();
  world.request("ann", { case: "invite", value: { conversation: team.id, accounts: [ME] } });
  world.chat.outbox.retry(world.chat.outbox.entries.value[0].key, team);
  await flush();
  await crash();
  deepEqual([sent(), unknowns()], [["once"], [true]]);
});

test("a numbered message is confirmed after a crash", async () => {
  const { post, sent, loseResponse, errors, flushStorage } = await inTeam();
  post("once");
  await loseResponse("post");
  await flushStorage()();
  deepEqual([sent(), errors()], [["once"], []]);
});

for (const isReleased of [false, true]) {
  test(`of two tabs that get NOT_LOGGED_IN for a request of a ${isReleased ? "closed" : "running"} tab, one sends the message`, async () => {
    const { world, until, flush, post, sent, atRequest, unknowns, flushStorage } = await inTeam();
    post("once");
    atRequest("post", () => {
      world.logOutPage();
      world.cluster.isCutOff = true;
    });
    await until(() => world.cluster.isCutOff);
    if (isReleased) world.chat.close();
    // The second tab has this copy in its cache of the local storage.
    const openSecondTab = flushStorage();
    if (isReleased) await world.load();
    world.cluster.isCutOff = false;
    await flush();
    deepEqual([sent(), unknowns()], [["once"], []]);
    await openSecondTab();
    deepEqual([sent(), unknowns()], [["once"], [true]]);
  });
}

test("a late NOT_LOGGED_IN doesn't erase the number that another tab has given to the message meanwhile", async () => {
  const { world, team, until, flush, post, sent, atRequest, errors, adoptBack } = await inTeam();
  post("once");
  atRequest("post", () => {
    world.logOutPage();
    world.cluster.isCutOff = true;
  });
  await until(() => world.cluster.isCutOff);
  // In the other tab, the user has sent the message again, and no response has arrived.
  const [entry] = world.chat.outbox.entries.value;
  const session = world.cluster.open();
  world.cluster.expire(session);
  world.request(ME, { case: "post", value: { conversation: team.id, text: "once" } });
  await adoptBack({ ...entry, session: hex(session), sequence: 2n });
  world.cluster.isCutOff = false;
  await flush();
  deepEqual([sent(), errors()], [["once"], ["No response arrived. Please check."]]);
});

test("a closed tab's message waits for the user if IndexedDB has lost its data", async () => {
  const { world, flush, post, sent, unknowns } = await inTeam();
  post("once");
  await clear(createStore("chat.tickets", "tickets"));
  await world.load();
  await flush();
  deepEqual([sent(), unknowns()], [[], [true]]);
});

test("a change that repeats a pending one is dropped, but an equal text is sent", async () => {
  const { world, flush, post, sent } = await inTeam();
  for (let click = 0; click < 2; click += 1) {
    world.chat.outbox.add(NOWHERE, { kind: "createGroup", name: "own", members: [] });
    post("yes");
  }
  await flush();
  deepEqual([world.conversations(ME).length, sent()], [2, ["yes", "yes"]]);
});

test("texts overtake a file, and keep their order", async () => {
  const { flush, post, sent, errors } = await inTeam();
  post("", new File([new Uint8Array(4 << 20)], "large.bin"));
  for (const text of ["one", "", "two"]) post(text);
  await flush();
  deepEqual([sent(), errors().length], [["one", "two", "large.bin"], 1]);
});

test("a file that is removed while it is uploaded isn't sent, and the next one is", async () => {
  const { world, flush, post, sent, atRequest, errors } = await inTeam();
  post("", photo);
  post("", new File(["x"], "next.txt"));
  atRequest("upload", () => world.chat.outbox.remove(world.chat.outbox.entries.value[0].key));
  await flush();
  deepEqual([sent(), errors()], [["next.txt"], []]);
});

test("a file isn't mistaken for an equal one that was sent just before", async () => {
  const { world, until, flush, post, sent, loseResponse } = await inTeam();
  post("", photo);
  post("", photo);
  await until(() => sent().length > 0, 1);
  await loseResponse("upload");
  await world.load();
  await flush();
  deepEqual(sent(), ["photo.jpg", "photo.jpg"]);
});

test("changes from before a restore lose their ids, and wait for the user", async () => {
  const { world, team, ids, flush, add, sent, errors } = await inTeam();
  const replyTo = { messageId: ids[0], from: "ann", text: "one" };
  world.cluster.isCutOff = true;
  add({ kind: "post", text: "old", replyTo });
  add({ kind: "react", messageId: ids[0], reaction: "+" });
  world.chat.drafts.update(team, { text: "begun", replyTo });
  world.restore();
  world.cluster.isCutOff = false;
  await world.advance(10_000);
  const { outbox, drafts } = world.chat;
  const [post, reaction] = outbox.entries.value;
  deepEqual([sent(), post.place.id, post.change], [[], 0n, { kind: "post", text: "old", replyTo: undefined }]);
  deepEqual([outbox.canRetry(reaction), drafts.get(team)], [false, { text: "begun", files: [] }]);
  outbox.retry(post.key, team);
  await flush();
  deepEqual([sent(), errors().length], [["old"], 1]);
});

test("the drafts and the unsent messages of release 0.8 open whole", async () => {
  const { world, team, ids, flush, post, own, errors, unknowns } = await inTeam();
  post("arrived", photo);
  await flush();
  const item = { to: "team", text: "", session: "", file: "", time: "1", conversation: String(team.id), sentAfter: "0", lineage: "1", quoted: "", quotedFrom: "", quotedText: "" };
  const items = [
    { ...item, key: "a", text: "arrived", file: "photo.jpg", session: hex(world.chat.client.session.id), sentAfter: String(ids[2]) },
    { ...item, key: "b", text: "a reply", quoted: String(ids[0]), quotedFrom: "ann", quotedText: "one" },
    { ...item, key: "c", text: "the first", to: "carl", conversation: "0", lineage: "" },
    { ...item, key: "d", text: "lost", file: "plan.pdf" },
  ];
  localStorage.setItem(`chat.unsent 0123456789abcdef ${ME}`, JSON.stringify({ items }));
  localStorage.setItem(`chat.draft ${ME} group ${team.id}`, "to the group");
  localStorage.setItem(`chat.draft ${ME} ann`, '{"text":"looks like JSON"}');
  localStorage.setItem("chat.draft ann bob", "of another account");
  await world.load();
  await flush();
  // Release 0.8 doesn't record whether a tab has crashed, so any of its messages may have been sent.
  deepEqual([own().length, unknowns()], [1, [true, true, true, true]]);
  for (const { key, place } of world.chat.outbox.entries.value.slice(1)) world.chat.outbox.retry(key, place);
  await flush();
  deepEqual(own().map(({ text, replyTo }) => [text, replyTo?.messageId]), [["arrived", undefined], ["a reply", ids[0]]]);
  equal(world.conversations(ME).find(({ name }) => name === "carl")?.last?.text, "the first");
  deepEqual(errors(), ["No response arrived. Please check.", "This browser no longer has plan.pdf. Please choose it again."]);
  const texts = [team, { id: 0n, name: "ann" }].map((place) => world.chat.drafts.get(place).text);
  deepEqual(texts, ["to the group", '{"text":"looks like JSON"}']);
  deepEqual(Object.keys(localStorage).filter((key) => /^chat\.(draft|unsent)/.test(key)), ["chat.draft ann bob"]);
});

test("without “Stay logged in”, or after the account's deletion, no text stays in the local storage", async () => {
  const { world, team, post } = await inTeam();
  const holds = (storage: Storage) => ["draft", "queued"].map((text) => Object.values(storage).join().includes(`secret ${text}`));
  world.chat.drafts.update(team, { text: "secret draft" });
  await world.load(false);
  await world.advance(3_000);
  world.cluster.isCutOff = true;
  post("secret queued");
  deepEqual([holds(localStorage), holds(sessionStorage)], [[false, false], [true, true]]);
  eraseStore(ME);
  deepEqual(holds(sessionStorage), [false, false]);
});

test("a message that a logout has discarded during an outage isn't sent afterwards", async () => {
  const { world, post, sent } = await inTeam();
  world.cluster.isCutOff = true;
  post("regret");
  await world.advance(5_000);
  world.chat.close();
  eraseStore(ME);
  await world.advance(5_000);
  world.cluster.isCutOff = false;
  await world.advance(30_000);
  deepEqual(sent(), []);
});
