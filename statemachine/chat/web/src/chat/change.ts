// The changes that a user can make to conversations: their requests and their descriptions.

import { ChatErrorCode, type Quote } from "../generated/chat/v1/chat_pb";
import type { Action, Result } from "./client";
import type { LocalFile } from "./local-files";

/** The message to which another one replies. */
export type Quoted = Pick<Quote, "messageId" | "from" | "text">;

export type Post = { kind: "post"; text: string; replyTo?: Quoted; file?: LocalFile };

/** `kind` and the fields are named as in `ChatRequest` of chat.proto. Outboxes are stored, so don't rename them. */
export type Change =
  | Post
  | { kind: "edit"; messageId: bigint; text: string }
  | { kind: "unsend"; messageId: bigint }
  | { kind: "react"; messageId: bigint; reaction: string }
  | { kind: "readUpTo"; messageId: bigint }
  | { kind: "readMany"; allUpTo: bigint }
  | { kind: "mute"; isMuted: boolean }
  | { kind: "createGroup"; name: string; members: string[] }
  | { kind: "renameGroup"; name: string }
  | { kind: "invite"; accounts: string[] }
  | { kind: "removeMember"; account: string }
  | { kind: "setAdmin"; account: string; isAdmin: boolean }
  | { kind: "leaveGroup" };

/** The conversation of a change or a draft. */
export interface Place {
  /** 0 if there is no conversation with the account `name` yet, or if a restore has invalidated the id. */
  id: bigint;
  name: string;
  /** Not set if release 0.8 has stored the change. */
  isGroup?: boolean;
}

/** The place of the changes that concern no single conversation. */
export const NOWHERE: Place = { id: 0n, name: "" };

const RESULTS: Partial<Record<Change["kind"], Result["case"]>> = {
  post: "sent",
  edit: "edited",
  unsend: "done",
  react: "reacted",
  readMany: "marked",
  leaveGroup: "done",
};

/** Returns the request for a change, and the type of its result. */
export function requestOf(change: Change, { id: conversation, name }: Place): [Action, Result["case"]] {
  const expected = RESULTS[change.kind] ?? "conversation";
  if (change.kind !== "post") return [{ case: change.kind, value: { ...change, conversation } } as Action, expected];
  const { text, replyTo, file } = change;
  const described = file && { name: file.name, mediaType: file.type };
  return [{ case: "post", value: { conversation, to: conversation ? "" : name, text, replyTo: replyTo?.messageId, file: described } }, expected];
}

/** Whether a change only marks messages as read, so that executing it twice is harmless. */
export const isReadMark = ({ kind }: Change): boolean => kind === "readUpTo" || kind === "readMany";

/** Whether a refusal leaves nothing to do, as when the message that the user deletes is already gone. */
export const isMoot = ({ kind }: Change, code: ChatErrorCode) =>
  kind === "readUpTo" ||
  (kind === "unsend" && code === ChatErrorCode.NO_SUCH_MESSAGE) ||
  (kind === "leaveGroup" && code === ChatErrorCode.NO_SUCH_CONVERSATION);

/** Whether two changes of a conversation set the same thing, so that the later one supersedes the earlier one. */
export function haveSameSubject(a: Change, b: Change) {
  const subject = (change: Change) => {
    if (change.kind === "readUpTo") return undefined;
    return "account" in change ? change.account : "messageId" in change ? change.messageId : undefined;
  };
  return a.kind !== "post" && a.kind === b.kind && subject(a) === subject(b);
}

/** Describes a change, such as "Removing bob". */
export function describe(change: Change): string {
  switch (change.kind) {
    case "post":
      return `Sending ${[change.text && `“${change.text}”`, change.file?.name].filter(Boolean).join(" with ")}`;
    case "edit":
      return `Changing your message to “${change.text}”`;
    case "unsend":
      return "Deleting your message";
    case "react":
      return change.reaction ? `Reacting with ${change.reaction}` : "Removing your reaction";
    case "readUpTo":
    case "readMany":
      return "Marking as read";
    case "mute":
      return change.isMuted ? "Muting" : "Unmuting";
    case "createGroup":
      return `Creating the group “${change.name}”`;
    case "renameGroup":
      return `Naming the group “${change.name}”`;
    case "invite":
      return `Adding ${change.accounts.join(", ")}`;
    case "removeMember":
      return `Removing ${change.account}`;
    case "setAdmin":
      return change.isAdmin ? `Making ${change.account} an admin` : `Dismissing ${change.account} as an admin`;
    case "leaveGroup":
      return "Leaving the group";
  }
}
