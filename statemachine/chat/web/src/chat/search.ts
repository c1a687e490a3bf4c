// Searches the messages of a conversation.

import type { Message } from "../generated/chat/v1/chat_pb";
import type { Client } from "./client";

const PAGE = 100;

/**
 * Finds the newest messages that contain these words. The servers search only a part of a long conversation at once, so
 * this yields after each part all messages that were found so far, the newest first.
 */
export async function* findMessages(client: Client, conversation: bigint, search: string, max: number): AsyncGenerator<readonly Message[]> {
  let found: readonly Message[] = [];
  for (let beforeId = 0n; ; ) {
    const value = { conversation, search, beforeId, pageSize: Math.min(max - found.length, PAGE) };
    const { messages, more, nextId } = await client.query({ case: "listHistory", value }, "messages");
    yield (found = [...found, ...messages.reverse()]);
    if (!more || found.length >= max) return;
    beforeId = nextId;
  }
}
