import "./browser";

import { deepEqual } from "node:assert/strict";
import { test } from "node:test";

import type { Client } from "../src/chat/client";
import { Outbox, type Outgoing } from "../src/chat/outbox";

const tick = () => new Promise(setImmediate);

/** An outbox whose uploads wait until `nextPart` is called. `sent` lists the messages that were stored. */
function create(inherited: Outgoing[] = []) {
  const sent: string[] = [];
  const waiting: (() => void)[] = [];
  const client = {
    session: { id: new Uint8Array(16), lineage: 2n },
    executeOnce: async ({ case: kind, value }: { case: string; value: { text: string; file?: { name: string } } }) => {
      if (kind === "upload") return new Promise<void>((resolve) => waiting.push(resolve));
      if (value.text === "refused") throw new Error("no");
      return { messageId: BigInt(sent.push(value.file?.name ?? value.text)) };
    },
  };
  const outbox = new Outbox(client as unknown as Client, "ann", () => 0n, async () => {}, inherited);
  const add = (text: string, file?: File) => outbox.add({ conversation: 1n, to: "bob", text, file });
  const nextPart = async () => {
    await tick();
    waiting.shift()!();
    await tick();
  };
  return { outbox, sent, add, nextPart };
}

const photo = new File([new Uint8Array(40_000)], "photo.jpg");

test("texts overtake a file, and keep their order", async () => {
  const { outbox, sent, add, nextPart } = create();
  add("", photo);
  for (const text of ["one", "refused", "two"]) add(text);
  await nextPart();
  deepEqual([sent, outbox.upload.value.bytes], [["one", "two"], 16_384]);
  await nextPart();
  deepEqual([sent.at(-1), outbox.upload.value.bytes], ["photo.jpg", 40_000]);
});

test("a file that is removed while it is uploaded isn't sent, and the next one is", async () => {
  const { outbox, sent, add, nextPart } = create();
  add("", photo);
  add("", new File(["x"], "next.txt"));
  await nextPart();
  outbox.remove(outbox.items.value[0].key);
  await nextPart();
  await nextPart();
  deepEqual([sent, outbox.items.value], [["next.txt"], []]);
});

test("a file isn't mistaken for an equal one that was sent just before", async () => {
  const { outbox, sent, add, nextPart } = create();
  add("", photo);
  add("", photo);
  await nextPart();
  await nextPart();
  deepEqual([sent, outbox.items.value.map(({ sentAfter }) => sentAfter)], [["photo.jpg"], [1n]]);
});

test("a message from before a restore loses its ids, and waits for the user", async () => {
  const replyTo = { messageId: 7n, from: "bob", text: "?" };
  const { outbox, sent } = create([{ key: "a", lineage: 1n, conversation: 5n, to: "team", text: "old", replyTo, time: 0 }]);
  await tick();
  const [item] = outbox.items.value;
  deepEqual([sent, item.conversation, item.replyTo, Boolean(item.error)], [[], 0n, undefined, true]);
  outbox.retry("a", 6n);
  await tick();
  deepEqual([sent, outbox.items.value], [["old"], []]);
});
