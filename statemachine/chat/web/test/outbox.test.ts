// Tests the outbox and the drafts against the real module.

import "./browser";

import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";

import { fromBinary } from "@bufbuild/protobuf";

import { type Change, NOWHERE } from "../src/chat/change";
import type { Action } from "../src/chat/client";
import { holdFile } from "../src/chat/local-files";
import { eraseStore } from "../src/chat/store";
import { loadOutbox, saveOutbox } from "../src/chat/unsent";
import { ChatRequestSchema } from "../src/generated/chat/v1/chat_pb";
import { hex } from "../src/hex";
import { ME, withThreeUnread } from "./world";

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
  return { world, team, ids, until, flush, add, post, own, sent, atRequest, loseResponse, errors };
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
    const { world, team, until, flush, post, sent, errors } = await inTeam();
    await world.advance(20_000);
    world.cluster.isCutOff = true;
    post("mine");
    // Another tab adopts the outbox, and is closed before this tab notices.
    const { store } = world.chat;
    const [entry] = loadOutbox(store);
    if (wasSent) world.request(ME, { case: "post", value: { conversation: team.id, text: "mine" } });
    saveOutbox(store, [{ ...entry, executedIn: wasSent ? team.id : undefined }], "closed");
    saveOutbox(store, []);
    await until(() => loadOutbox(store, "closed").length === 0);
    world.cluster.isCutOff = false;
    await flush();
    deepEqual([sent(), errors()], [["mine"], []]);
  });
}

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
  const { world, team, ids, flush, post, own, errors } = await inTeam();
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
