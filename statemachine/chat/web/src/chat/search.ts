// Searches messages and accounts.

import { nameForms } from "../account/forms";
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

/**
 * Finds the first `max` accounts that `isWanted` accepts. A text with `*` or `?` is a pattern for the
 * whole name, as in `chat list`. Any other text is a part of the name.
 */
export async function findAccounts(client: Client, typed: string, max: number, isWanted: (name: string) => boolean) {
  const all = new Set<string>();
  for (const form of nameForms(typed.replace(/\s/g, ""))) {
    const pattern = form === "" || /[*?]/.test(form) ? form : `*${form}*`;
    let [count, pageToken] = [0, ""];
    do {
      const page = await client.query({ case: "listAccounts", value: { pattern, pageSize: PAGE, pageToken } }, "accounts");
      const wanted = page.accounts.filter(isWanted);
      for (const name of wanted) all.add(name);
      [count, pageToken] = [count + wanted.length, page.nextPageToken];
    } while (pageToken && count <= max);
  }
  return { names: [...all].slice(0, max), isCut: all.size > max };
}
