// Saves a conversation and its files as a ZIP archive.

import type { Conversation, Message } from "../generated/chat/v1/chat_pb";
import type { Chat } from "./chat";
import { Refused } from "./client";
import { readFile } from "./files";
import { noticeText } from "./notices";
import { type Entry, zip } from "./zip";

const PAGE = 1_000;

/** Called with the number of files that were downloaded, and with that of all files. */
export type Progress = (done: number, all: number) => void;

/** Replaces the characters that some systems don't allow in names of files. */
const pathPart = (name: string) => name.replace(/[\\/:*?"<>|]/g, "_").replace(/^\.+|\.+$/g, "_");

const dateOf = ({ timeUs }: Message) => new Date(Number(timeUs / 1_000n));

/** Returns the path of a message's file in an archive. The message's id keeps files of the same name apart. */
const pathOf = ({ id, file }: Message) => `files/${id} ${pathPart(file!.name)}`;

/** Downloads the files of these messages. Leaves out files that the servers no longer have. */
async function download(chat: Chat, messages: readonly Message[], progress: Progress) {
  const files: Entry[] = [];
  for (const [done, message] of messages.entries()) {
    progress(done, messages.length);
    try {
      files.push({ name: pathOf(message), content: await readFile(chat.client, message.id, ""), date: dateOf(message) });
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
    }
  }
  return files;
}

/** Offers a file to the user, as a download. */
function save(name: string, content: Blob) {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Writes a message as a line of text. */
export function lineOf(message: Message, account: string) {
  const { from, text, file, notice } = message;
  const time = dateOf(message).toLocaleString("sv-SE");
  if (notice) return `${time} ${noticeText(message, account)}`;
  return `${time} ${from}: ${[text, file && `[${pathOf(message)}]`].filter(Boolean).join(" ")}`;
}

/** Saves a whole conversation with its files. */
export async function saveConversation(chat: Chat, { id: conversation, name }: Conversation, progress: Progress) {
  let messages: Message[] = [];
  for (let beforeId = 0n; ; ) {
    const page = await chat.client.query({ case: "listHistory", value: { conversation, beforeId, pageSize: PAGE } }, "messages");
    messages = [...page.messages, ...messages];
    if (!page.more) break;
    beforeId = page.nextId;
  }
  const text = messages.map((message) => `${lineOf(message, chat.account)}\n`);
  const files = await download(chat, messages.filter(({ file }) => file), progress);
  save(`${pathPart(name)}.zip`, await zip([{ name: "messages.txt", content: new Blob(text), date: new Date() }, ...files]));
}
