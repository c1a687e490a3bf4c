// Saves a conversation as a ZIP archive, with what `chat export` writes: `messages.txt`, `messages.json` and `files/`.

import { ChatErrorCode, type Conversation, type Message } from "../generated/chat/v1/chat_pb";
import type { Chat } from "./chat";
import { isRefused } from "./client";
import { conversationJson, lineOf, messageJson } from "./export-format";
import { readFile } from "./files";
import { type Entry, zip } from "./zip";

const PAGE = 1_000;

/** Called with the number of files that were downloaded, and with that of all files. */
export type Progress = (done: number, all: number) => void;

/** Replaces the characters that some systems don't allow in names of files. */
const pathPart = (name: string) => name.replace(/[\\/:*?"<>|]/g, "_").replace(/^\.+|\.+$/g, "_");

const dateOf = ({ timeUs }: Message) => new Date(Number(timeUs / 1_000n));

/** Downloads the files of these messages, by message id. Leaves out files that the servers no longer have. */
async function download(chat: Chat, messages: readonly Message[], progress: Progress) {
  const files = new Map<bigint, Entry>();
  for (const [done, message] of messages.entries()) {
    progress(done, messages.length);
    try {
      // The message's id keeps files of the same name apart.
      const name = `${message.id} ${pathPart(message.file!.name)}`;
      files.set(message.id, { name, content: await readFile(chat.client, message.id, ""), date: dateOf(message) });
    } catch (error) {
      if (!isRefused(error, ChatErrorCode.NO_SUCH_FILE) && !isRefused(error, ChatErrorCode.NO_SUCH_MESSAGE)) throw error;
    }
  }
  return files;
}

/** Offers a file to the user, as a download. */
export function save(name: string, content: Blob) {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Saves a whole conversation with its files. Returns the number of files that the servers no longer have. */
export async function saveConversation(chat: Chat, about: Conversation, progress: Progress) {
  const conversation = about.id;
  let messages: Message[] = [];
  for (let beforeId = 0n; ; ) {
    const page = await chat.client.query({ case: "listHistory", value: { conversation, beforeId, pageSize: PAGE } }, "messages");
    messages = [...page.messages, ...messages];
    if (!page.more) break;
    beforeId = page.nextId;
  }
  const withFiles = messages.filter(({ file }) => file);
  const files = await download(chat, withFiles, progress);
  const json = { conversation: conversationJson(about), messages: messages.map((message) => messageJson(message, files.get(message.id)?.name ?? null)) };
  const entries = [
    { name: "messages.txt", content: new Blob(messages.map((message) => `${lineOf(message)}\n`)), date: new Date() },
    { name: "messages.json", content: new Blob([JSON.stringify(json)]), date: new Date() },
    ...[...files.values()].map((file) => ({ ...file, name: `files/${file.name}` })),
  ];
  save(`${pathPart(about.name)}.zip`, await zip(entries));
  return withFiles.length - files.size;
}
