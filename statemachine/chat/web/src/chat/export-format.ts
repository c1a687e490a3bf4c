// Formats messages for an export. The formats are those of the terminal client (`cli/src/output.rs`).

import { type Conversation, type File, GroupChange, type Message } from "../generated/chat/v1/chat_pb";
import { visible } from "./visible";

/** Formats a time in UTC, such as `2026-12-20T10:38:31`. */
const utc = (us: bigint) => new Date(Number(us / 1_000n)).toISOString().slice(0, 19);

const shown = (text: string) => visible(text).replaceAll("\t", "    ");

function fileText({ name, mediaType, bytes }: File) {
  const size = Number(bytes);
  const sizeText = size < 1 << 10 ? `${size} B` : size < 1 << 20 ? `${(size / (1 << 10)).toFixed(1)} KiB` : `${(size / (1 << 20)).toFixed(1)} MiB`;
  return `[file ${[name, mediaType, sizeText].filter(Boolean).map(shown).join(", ")}]`;
}

/** Formats a message for `messages.txt`. Further lines are indented, so that none looks like another message. */
export function lineOf({ id, timeUs, from, fromDeleted, notice, replyTo, file, text, editedUs, reactions }: Message) {
  return [
    `${utc(timeUs).replace("T", " ")} #${id} ${shown(from)}${fromDeleted ? " (deleted)" : ""}${notice ? "" : ":"}`,
    replyTo && (replyTo.from ? `(answers ${shown(replyTo.from)}: "${shown(replyTo.text).split("\n")[0]}")` : "(answers a deleted message)"),
    file && fileText(file),
    shown(text).replaceAll("\n", "\n    "),
    editedUs > 0n && "(edited)",
    ...reactions.map((one) => `[${shown(one.reaction)} ${shown(one.from)}]`),
  ]
    .filter(Boolean)
    .join(" ");
}

/** Converts a message for `messages.json`. `savedAs` is the name of its file in `files/`, or null if the file is gone. */
export function messageJson(message: Message, savedAs?: string | null) {
  const { file, replyTo, notice } = message;
  return {
    id: Number(message.id),
    from: message.from,
    from_deleted: message.fromDeleted,
    text: message.text,
    time: `${utc(message.timeUs)}Z`,
    time_us: Number(message.timeUs),
    unread: message.unread,
    reaction: message.reaction || null,
    edited_us: Number(message.editedUs) || null,
    file: file ? { name: file.name, media_type: file.mediaType || null, bytes: Number(file.bytes), saved_as: savedAs } : null,
    reactions: message.reactions.map(({ from, reaction }) => ({ from, reaction })),
    reply_to: replyTo ? { message_id: Number(replyTo.messageId), from: replyTo.from || null, text: replyTo.text } : null,
    mentions: message.mentions,
    notice: notice ? { change: (GroupChange[notice.change] ?? "unspecified").toLowerCase(), accounts: notice.accounts, name: notice.name || null } : null,
  };
}

export function conversationJson({ id, name, isGroup, members, unread, mentions, isMuted, last }: Conversation) {
  return { id: Number(id), name, is_group: isGroup, members, unread, mentions, is_muted: isMuted, last: last ? messageJson(last) : null };
}
