// Shows the entries of the outbox, other than new messages in their conversation.

import { useLayoutEffect, useRef } from "preact/hooks";

import { describe } from "../chat/change";
import type { Chat } from "../chat/chat";
import type { Entry } from "../chat/outbox";
import { isLive } from "../net/events";
import { visible } from "./text";

interface Props {
  chat: Chat;
  entries: readonly Entry[];
  /** Moves a text back to the input field, if there is one. */
  takeBack?: (entry: Entry) => void;
}

/** Lists changes with their progress or their error. */
export const Changes = ({ chat, entries, takeBack }: Props) =>
  entries.length > 0 && (
    <ul class="changes">
      {entries.map((entry) => (
        <li key={entry.key} class={entry.error === undefined ? "progress" : ""}>
          <p class="hint" role="status">
            <bdi>{visible(describe(entry.change))}</bdi>
            {entry.error === undefined && (isLive.value ? "…" : ": waiting for the connection")}
          </p>
          {entry.error !== undefined && <Failure {...{ chat, entry, takeBack }} />}
        </li>
      ))}
    </ul>
  );

/** Says why an entry has failed, and offers what the user can do about it. */
export function Failure({ chat, entry, takeBack }: Omit<Props, "entries"> & { entry: Entry }) {
  const { key, change, place, error = "", isUnknown } = entry;
  const element = useRef<HTMLParagraphElement>(null);
  useLayoutEffect(() => void (change.kind !== "post" && element.current?.scrollIntoView({ block: "nearest" })), []);
  const done = change.kind === "post" ? "sent" : "done";
  const target = chat.conversationAt(place) ?? (place.isGroup ? undefined : place);
  const canRetry = chat.outbox.canRetry(entry);
  return (
    <p ref={element} class="error" role="alert">
      {isUnknown ? `It is unknown whether this was ${done}` : `Not ${done}`}: {visible(error)}{" "}
      {canRetry && target && (
        <button type="button" class="link" onClick={() => chat.outbox.retry(key, target)}>
          Try again
        </button>
      )}{" "}
      {canRetry && takeBack && "text" in change && (
        <button type="button" class="link" onClick={() => takeBack(entry)}>
          Edit
        </button>
      )}{" "}
      <button type="button" class="link" onClick={() => chat.outbox.remove(key)}>
        Remove
      </button>
    </p>
  );
}
