import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import type { Client } from "../src/chat/client";
import { Timeline } from "../src/chat/timeline";
import { ChangeKind, ChangeSchema, type Message, MessageSchema } from "../src/generated/chat/v1/chat_pb";
import { Queue } from "../src/queue";

const message = (id: number, text = "") => create(MessageSchema, { id: BigInt(id), text });
const change = (kind: ChangeKind, id: number, text = "") =>
  create(ChangeSchema, { kind, conversation: 1n, messageId: BigInt(id), message: kind === ChangeKind.DELETED ? undefined : message(id, text) });
const sent = (id: number) => change(ChangeKind.NEW, id);

/** A conversation with the messages 1 to `length`. */
function conversation(length: number) {
  const all = Array.from({ length }, (_, index) => message(index + 1));
  const query = async ({ value }: { value: { beforeId?: bigint; afterId?: bigint; pageSize: number } }) => {
    const { beforeId = BigInt(all.length + 1), afterId, pageSize } = value;
    const within = all.filter(({ id }) => (afterId ? id > afterId : id < beforeId));
    const messages = afterId ? within.slice(0, pageSize) : within.slice(-pageSize);
    return { messages, more: messages.length < within.length };
  };
  const queue = new Queue();
  return { timeline: new Timeline({ query } as unknown as Client, 1n, queue), queue };
}

const ids = (messages: readonly Message[]) => messages.map(({ id }) => Number(id));
const isWithoutGaps = (numbers: number[]) => numbers.every((id, place) => place === 0 || id === numbers[place - 1] + 1);

test("the window slides back to the beginning and forth to the end without gaps", async () => {
  const { timeline } = conversation(1_000);
  await timeline.loadLatest();
  equal(ids(timeline.messages.value).at(-1), 1_000);
  while (timeline.hasOlder.value) {
    await timeline.loadOlder();
    const shown = ids(timeline.messages.value);
    equal(isWithoutGaps(shown) && shown.length <= 240, true);
  }
  equal(ids(timeline.messages.value)[0], 1);
  while (timeline.hasNewer.value) await timeline.loadNewer();
  const shown = ids(timeline.messages.value);
  deepEqual([isWithoutGaps(shown), shown.at(-1)], [true, 1_000]);
});

test("a conversation opens at the first unread message, or else at its end", async () => {
  const { timeline } = conversation(1_000);
  const opened = async (readUpTo?: bigint) => {
    await timeline.open(readUpTo);
    const shown = ids(timeline.messages.value);
    return [timeline.isOpening, timeline.isFollowing, isWithoutGaps(shown), shown[0], shown.at(-1)];
  };
  deepEqual(await opened(700n), [true, false, true, 641, 760]);
  deepEqual(await opened(0n), [true, false, true, 1, 61]);
  deepEqual(await opened(), [true, true, true, 941, 1_000]);
  timeline.apply([sent(1_001)]);
  deepEqual(await opened(1_000n), [true, true, true, 941, 1_001]);
  // A search has left the conversation elsewhere.
  await timeline.loadAround(300n);
  deepEqual(await opened(), [true, true, true, 941, 1_000]);
});

test("messages that arrive while a page is loaded aren't lost", async () => {
  const { timeline, queue } = conversation(1_000);
  const loads = [() => timeline.loadLatest(), () => timeline.loadAround(990n), () => timeline.loadAround(900n), () => timeline.loadNewer()];
  for (const [place, load] of loads.entries()) {
    const loaded = load();
    await queue.run(async () => timeline.apply([sent(1_001), change(ChangeKind.EDITED, 1_001, "edited")]));
    await loaded;
    const shown = ids(timeline.messages.value);
    deepEqual([isWithoutGaps(shown), shown.at(-1), timeline.hasNewer.value], place === 2 ? [true, 960, true] : [true, 1_001, false]);
  }
});

test("after a gap, the messages are loaded again where somebody reads", async () => {
  const { timeline } = conversation(1_000);
  await timeline.loadAround(300n);
  timeline.firstVisible = 310n;
  await timeline.reload(900n);
  equal(ids(timeline.messages.value).includes(310), true);
  timeline.isFollowing = true;
  await timeline.reload(900n);
  deepEqual([timeline.isOpening, ids(timeline.messages.value).includes(901)], [true, true]);
});

test("new messages push the oldest out, unless somebody reads these", async () => {
  const { timeline } = conversation(60);
  await timeline.loadLatest();
  for (let id = 61; id <= 1_060; id += 1) timeline.apply([sent(id)]);
  equal(ids(timeline.messages.value).at(-1), 1_060);
  equal(timeline.messages.value.length <= 240 && timeline.hasOlder.value, true);

  timeline.isFollowing = false;
  const [first] = timeline.messages.value;
  for (let id = 1_061; id <= 2_000; id += 1) timeline.apply([sent(id)]);
  equal(timeline.messages.value[0], first);
  equal(timeline.hasNewer.value, true);
});

test("a message is changed, removed, and never shown twice", async () => {
  const { timeline } = conversation(3);
  await timeline.loadLatest();
  timeline.apply([change(ChangeKind.EDITED, 2, "edited"), sent(4), sent(4), change(ChangeKind.DELETED, 1)]);
  deepEqual(ids(timeline.messages.value), [2, 3, 4]);
  equal(timeline.messages.value[0].text, "edited");
});

test("after a long absence, the window stays at the first new message", async () => {
  const { timeline } = conversation(60);
  await timeline.loadLatest();
  timeline.apply(Array.from({ length: 500 }, (_, index) => sent(61 + index)));
  const shown = ids(timeline.messages.value);
  deepEqual([isWithoutGaps(shown), shown.includes(61), timeline.hasNewer.value], [true, true, true]);
});
