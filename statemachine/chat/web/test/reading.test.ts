import "./browser";

import { deepEqual } from "node:assert/strict";
import { test } from "node:test";

import { fromBinary } from "@bufbuild/protobuf";

import { ExecuteRequestSchema } from "../src/generated/replicator/v1/client_pb";
import { ME, withThreeUnread, type World } from "./world";

const moveMouse = () => dispatchEvent(new Event("pointermove"));

/** Opens the group with three unread messages, which have arrived before the user's last move. */
async function withOpenGroup() {
  const { world, conversation } = await withThreeUnread();
  moveMouse();
  world.open(conversation);
  await world.advance(3_000);
  const showLast = (count: number, how?: Parameters<World["show"]>[1]) => world.show(world.timeline!.messages.value.slice(-count), how);
  /** The unread counts of the page and of the module, once a read mark would have arrived. */
  const counts = async () => (await world.advance(5_000), [world.chat.unread.value, world.conversations(ME)[0].unread]);
  return { world, conversation, showLast, counts };
}

test("messages that scroll by while nobody is there stay unread, also after the mouse has moved", async () => {
  const { world, conversation, showLast, counts } = await withOpenGroup();
  showLast(27);
  deepEqual(await counts(), [0, 0]);
  for (let sent = 0; sent < 45; sent += 1) {
    world.request("ann", { case: "post", value: { conversation, text: String(sent) } });
    await world.advance(1_000);
    showLast(27);
  }
  deepEqual(await counts(), [45, 45]);
  moveMouse();
  deepEqual([await counts(), world.timeline!.hasSkipped.value], [[45, 45], true]);
});

for (const [type, unread] of [["navigate", 0], ["reload", 3]] as const) {
  test(`a page that begins by "${type}" leaves ${unread} messages unread if nobody touches it`, async (t) => {
    t.mock.method(performance, "getEntriesByType", () => [{ type }]);
    const { world, conversation } = await withThreeUnread();
    await world.load();
    await world.advance(3_000);
    world.open(conversation);
    await world.advance(3_000);
    world.show(world.timeline!.messages.value);
    await world.advance(5_000);
    deepEqual(world.conversations(ME)[0].unread, unread);
  });
}

test("a message that is still in view is read when the user returns", async () => {
  const { world, conversation, showLast, counts } = await withOpenGroup();
  world.request("ann", { case: "post", value: { conversation, text: "four" } });
  await world.advance(3_000);
  showLast(8);
  deepEqual(await counts(), [1, 1]);
  moveMouse();
  deepEqual(await counts(), [0, 0]);
});

test("nothing is read behind a dialog, or without the focus", async () => {
  const { showLast, counts } = await withOpenGroup();
  for (const how of [{ isCovered: true }, { hasFocus: false }]) {
    showLast(8, how);
    moveMouse();
    deepEqual(await counts(), [3, 3]);
  }
});

test("messages that were seen just before a reload are read", async () => {
  const { world, showLast, counts } = await withOpenGroup();
  showLast(8);
  await world.load();
  deepEqual(await counts(), [0, 0]);
});

test("messages that were seen just before the tab closes are read, although no page follows", async (t) => {
  const { world, showLast, counts } = await withOpenGroup();
  t.mock.method(globalThis, "fetch", async (url: string, { body, keepalive }: RequestInit) => {
    if (keepalive && url.endsWith("/Execute")) {
      const { sessionId, request } = fromBinary(ExecuteRequestSchema, (body as Uint8Array).subarray(5)); // After gRPC's frame header.
      world.cluster.execute(sessionId, request);
    }
    throw new TypeError("the page is gone");
  });
  showLast(8);
  world.chat.close();
  deepEqual((await counts())[1], 0);
});

test("messages that were seen just before a logout are read", async () => {
  const { world, showLast, counts } = await withOpenGroup();
  showLast(8);
  world.chat.outbox.stop();
  world.chat.logOut().catch(() => {}); // This page's login has no device key to remove.
  deepEqual((await counts())[1], 0);
});
