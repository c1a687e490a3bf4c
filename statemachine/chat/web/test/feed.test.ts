// Drives the page's `Chat` against the real module, with random changes and faults. `SEEDS=17 npm test` repeats one
// run, and `SEEDS=1-500 npm test` tries more.

import "./browser";

import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { test } from "node:test";

import { create, fromBinary, toBinary } from "@bufbuild/protobuf";

import { holdFile } from "../src/chat/local-files";
import { ChatErrorCode, ChatPushSchema, ChatQuerySchema, ChatRequestSchema, ChatResponseSchema } from "../src/generated/chat/v1/chat_pb";
import { chance, pick } from "./cluster";
import { ME, withThreeUnread, World } from "./world";

const STEPS = 150;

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

for (let seed = first; seed <= last; seed += 1) {
  test(`no message is missed or doubled if events are dropped, repeated and reordered (SEEDS=${seed})`, async () => {
    const world = new World(seed);
    await world.load();
    await world.advance(3_000);
    Object.assign(world.cluster, { lossRate: 0.15, eventDelayMs: () => pick([0, 0, 0, 30, 400])! });
    const [{ id: conversation }] = world.conversations(ME);
    for (let step = 1; step <= 80; step += 1) {
      if (chance(0.4)) world.look();
      if (chance(0.15)) world.change();
      const [account, text] = [pick(["ann", "ann", "carl", ME])!, `0 step ${step}`];
      world.request(account, { case: "post", value: chance(0.7) ? { conversation, text } : { to: account === ME ? "ann" : ME, text } });
      await world.advance(pick([0, 20, 150, 300])!);
    }
    await world.check();
  });
}

/** Opens the group, and returns helpers to write to it and to watch the page. */
async function inOpenGroup() {
  const { world, conversation } = await withThreeUnread();
  world.open(conversation);
  await world.advance(35_000); // A poll follows the loading of the history.
  const queries: unknown[] = [];
  world.cluster.intercept = (query) => void queries.push(fromBinary(ChatQuerySchema, query).action.case);
  const post = (text: string): bigint => {
    const result = world.request("ann", { case: "post", value: { conversation, text } });
    ok(result.case === "sent");
    return result.value.messageId;
  };
  const texts = (): string[] => world.timeline!.messages.value.map(({ text }) => text);
  return { world, conversation, queries, post, texts };
}

test("a new message appears without a query, and its count follows", async () => {
  const { world, conversation, queries, post, texts } = await inOpenGroup();
  post("four");
  await world.advance(1);
  deepEqual([texts().at(-1), world.chat.conversation(conversation)!.last!.text, queries], ["four", "four", []]);
  await world.advance(3_000);
  deepEqual([world.chat.unread.value, queries], [4, ["listChanges"]]);
});

for (const perSecond of [2, 10, 100]) {
  test(`${perSecond} messages a second cost at most one query a second`, async (t) => {
    const { world, queries, post } = await inOpenGroup();
    for (let sent = 0; sent < 10 * perSecond; sent += 1) {
      post(String(sent));
      await world.advance(1_000 / perSecond);
    }
    await world.advance(2_000);
    t.diagnostic(`${queries.length} queries for ${10 * perSecond} messages`);
    ok(queries.length <= 11, `${queries.length} queries`);
    equal(world.chat.unread.value, 3 + 10 * perSecond);
    await world.check();
  });
}

test("the page queries for a message whose event has no previous id, as with a module of release 0.8", async () => {
  const { world, post, texts } = await inOpenGroup();
  world.cluster.rewriteEvent = (payload) => toBinary(ChatPushSchema, { ...fromBinary(ChatPushSchema, payload), previousId: 0n });
  world.cluster.lossRate = 1;
  post("four");
  world.cluster.lossRate = 0;
  post("five");
  await world.advance(3_000);
  deepEqual(texts().slice(-2), ["four", "five"]);
});

for (const kind of ["edit", "unsend"] as const) {
  test(`a late event doesn't undo an ${kind} that the loaded history has`, async () => {
    const { world, post, texts } = await inOpenGroup();
    world.cluster.eventDelayMs = () => 3_000;
    const messageId = post("regret");
    world.cluster.lossRate = 1;
    world.request("ann", kind === "edit" ? { case: kind, value: { messageId, text: "better" } } : { case: kind, value: { messageId } });
    world.chat.client.session.saw(world.cluster.index); // No lagging replica may respond.
    void world.timeline!.loadLatest();
    for (let step = 0; step < 100; step += 1) {
      await world.advance(50);
      ok(!texts().includes("regret"));
    }
  });
}

test("a message that is seen before its count arrives is marked as read, and no query follows the mark", async () => {
  const { world, queries, post } = await inOpenGroup();
  const read = (): void => {
    dispatchEvent(new Event("keydown"));
    world.show(world.timeline!.messages.value);
  };
  read();
  await world.advance(5_000);
  deepEqual([world.chat.unread.value, world.conversations(ME)[0].unread, queries], [0, 0, []]);
  post("four");
  await world.advance(1);
  read();
  world.chat.reading.look(() => undefined); // The user leaves the conversation.
  await world.advance(5_000);
  deepEqual([world.chat.unread.value, world.conversations(ME)[0].unread], [0, 0]);
});

test("marking all as read leaves a message whose event was lost, although a later message has appeared", async () => {
  const { world, post } = await inOpenGroup();
  world.cluster.lossRate = 1;
  world.greetAs("dora");
  world.cluster.lossRate = 0;
  post("four");
  await world.advance(1);
  markAllRead(world);
  await world.advance(3_000);
  equal(world.conversations(ME).find(({ name }) => name === "dora")!.unread, 1);
});

test("marking all as read covers a message that was taken from its event, but not the next one, whose event was lost", async () => {
  const { world, conversation, queries, post, texts } = await inOpenGroup();
  post("four");
  await world.advance(1);
  world.cluster.lossRate = 1;
  post("five");
  world.cluster.lossRate = 0;
  deepEqual([texts().at(-1), queries], ["four", []]);
  markAllRead(world);
  await world.advance(3_000);
  deepEqual(world.history(ME, conversation).filter(({ unread }) => unread).map(({ text }) => text), ["five"]);
});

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

const markAllRead = ({ chat }: World) => chat.markAllRead();

test("marking all as read takes one request, and leaves a message that the page doesn't know", async () => {
  const { world, conversation } = await withThreeUnread();
  world.greetAs("dora");
  await world.advance(3_000);
  equal(world.chat.unread.value, 4);
  const requests: unknown[] = [];
  world.cluster.beforeRequest = (request) => requests.push(fromBinary(ChatRequestSchema, request).action.case);
  world.request("ann", { case: "post", value: { conversation, text: "four" } });
  markAllRead(world);
  await world.advance(3_000);
  deepEqual([requests, world.chat.unread.value, world.chat.conversation(conversation)!.unread], [["readMany"], 1, 1]);
});

test("marking all as read continues after 1,000 conversations", async () => {
  const { world } = await withThreeUnread();
  // Digits would make some names look alike.
  for (let n = 0; n < 1_001; n += 1) world.greetAs(`guest-${String(n).replace(/\d/g, (digit) => "abcdefghkp"[Number(digit)])}`);
  await world.advance(10_000);
  equal(world.chat.unread.value, 1_004);
  markAllRead(world);
  await world.advance(10_000);
  equal(world.chat.unread.value, 0);
});

test("a full chat's refusals keep the text and the file, which can be sent once there is space", async () => {
  const { world, conversation } = await withThreeUnread("max_stored_bytes=65536\nmax_file_bytes=65536");
  const [text, file] = ["x".repeat(10_000), new File([new Uint8Array(40_000)], "photo.jpg")];
  const [{ outbox }, team] = [world.chat, world.chat.conversation(conversation)!];
  const sendFile = () => outbox.add(team, { kind: "post", text: "", file: holdFile(file, false) });
  /** Reading a file isn't on the virtual clock, so this waits for the outbox and not for a time. */
  const flush = async () => {
    while (outbox.entries.value.some(({ error }) => !error)) await world.advance(1_000);
  };
  sendFile();
  await flush();
  const post = () => world.request("ann", { case: "post", value: { conversation, text } });
  let refusal = post();
  for (let left = 10; left > 0 && refusal.case === "sent"; left -= 1) refusal = post();
  ok(refusal.case === "error");
  equal(refusal.value.code, ChatErrorCode.LIMIT_REACHED);

  outbox.add(team, { kind: "post", text });
  sendFile();
  await flush();
  const [refusedText, refusedFile] = outbox.entries.value;
  deepEqual([refusedText.change, refusedText.error], [{ kind: "post", text }, refusal.value.message]);
  ok(refusedFile.change.kind === "post" && refusedFile.change.file?.name === file.name && refusedFile.error);

  for (const { id: messageId, from } of world.history(ME, conversation)) world.request(from, { case: "unsend", value: { messageId } });
  for (const { key } of outbox.entries.value) outbox.retry(key, team);
  await flush();
  const stored = world.history(ME, conversation).filter(({ notice }) => !notice);
  deepEqual([outbox.entries.value, stored.map(({ text, file }) => file?.name ?? text).sort()], [[], ["photo.jpg", text]]);
});

test("ending a login that has already ended fails", async () => {
  const { world } = await withThreeUnread();
  const others = () => world.chat.details.value!.logins.filter(({ isThis }) => !isThis);
  const [{ id: loginId }] = others();
  equal(world.request(ME, { case: "endLogin", value: { loginId } }).case, "done");
  await Promise.all([rejects(world.chat.endLogin(loginId), /already ended/), world.advance(3_000)]);
});
