// Says in a line what a message is about, for the list of conversations and for notifications.

import { GroupChange, type Message } from "../generated/chat/v1/chat_pb";
import { plainText } from "./markup";

/** Maximum number of names in a notice. */
const NAMES_MAX = 4;
const list = new Intl.ListFormat("en-GB");

/** Says what the sender of a message has done with the group, such as "ann added you and bob". */
export function noticeText({ from, notice, text }: Message, account: string) {
  const { change, accounts = [], name } = notice ?? {};
  const who = from === account ? "You" : from;
  // The user comes first, so that the name isn't left out.
  const sorted = [...accounts].sort((a, b) => Number(b === account) - Number(a === account));
  const shown = sorted.slice(0, NAMES_MAX).map((other) => (other === account ? "you" : other));
  const names = list.format(accounts.length > NAMES_MAX ? [...shown, `${accounts.length - NAMES_MAX} more`] : shown);
  switch (change) {
    case GroupChange.CREATED:
      return `${who} created the group${names && ` and added ${names}`}`;
    case GroupChange.ADDED:
      return `${who} added ${names}`;
    case GroupChange.REMOVED:
      return `${who} removed ${names}`;
    case GroupChange.LEFT:
      return `${who} left the group`;
    case GroupChange.RENAMED:
      return `${who} named the group “${name}”`;
    case GroupChange.APPOINTED:
      return `${who} made ${names} an admin`;
    case GroupChange.DISMISSED:
      return `${who} dismissed ${names} as an admin`;
    default:
      return text;
  }
}

/** Returns a message in one line, without its sender. */
export function summary(message: Message, account: string) {
  return message.notice ? noticeText(message, account) : plainText(message.text) || (message.file?.name ?? "");
}
