import type { Chat } from "../chat/chat";
import type { Outgoing } from "../chat/outbox";
import { isLive } from "../net/events";
import { sizeText } from "./attachment";
import { Avatar } from "./avatar";
import { Icon } from "./icons";
import { Name, Text, visible } from "./text";

interface Props {
  chat: Chat;
  /** Id of the conversation. 0 if it has no messages yet. */
  conversation: bigint;
  items: readonly Outgoing[];
  /** Whether the message before them has the same sender. Then the first one has no header. */
  isContinued: boolean;
  /** Moves a message back to the input field, if there is one. */
  takeBack?: (item: Outgoing) => void;
}

/** The messages of a conversation that aren't acknowledged yet. */
export const Pending = ({ chat, conversation, items, isContinued, takeBack }: Props) => (
  <>
    {items.map((item, place) => (
      <Row key={item.key} {...{ chat, conversation, item, takeBack }} isContinued={isContinued || place > 0} />
    ))}
  </>
);

function Row({ chat, conversation, item, isContinued, takeBack }: Omit<Props, "items"> & { item: Outgoing }) {
  const { file, error } = item;
  return (
    <article class={`message pending ${isContinued ? "continued" : ""}`}>
      {isContinued ? (
        <span class="aside">
          <Icon name="clock" />
        </span>
      ) : (
        <Avatar name={chat.account} />
      )}
      <div class="content">
        {!isContinued && (
          <header>
            <strong>
              <Name of={chat.account} />
            </strong>
            <Icon name="clock" />
          </header>
        )}
        {item.text && <Text of={item.text} />}
        {file && <Upload chat={chat} item={item} file={file} />}
        {error && (
          <p class="error" role="alert">
            Not sent: {error}{" "}
            <button type="button" class="link" onClick={() => chat.outbox.retry(item.key, conversation)}>
              Try again
            </button>{" "}
            {takeBack && (
              <button type="button" class="link" onClick={() => takeBack(item)}>
                Edit
              </button>
            )}{" "}
            <button type="button" class="link" onClick={() => chat.outbox.remove(item.key)}>
              Remove
            </button>
          </p>
        )}
        {!error && !isLive.value && <small>Waiting for the connection</small>}
      </div>
    </article>
  );
}

/** Shows a file, and unless it was refused, how much of it has been uploaded. */
function Upload({ chat, item, file }: { chat: Chat; item: Outgoing; file: File }) {
  const { key, bytes } = chat.outbox.upload.value;
  const uploaded = key === item.key ? bytes : 0;
  return (
    <div class="upload">
      <Icon name="file" />
      <span>
        <bdi>{visible(file.name)}</bdi>
        {!item.error && <progress max={file.size} value={uploaded} aria-label="Uploaded" />}
        <small>{item.error ? sizeText(file.size) : `${sizeText(uploaded)} of ${sizeText(file.size)}`}</small>
      </span>
      {!item.error && uploaded < file.size && (
        <button type="button" onClick={() => chat.outbox.remove(item.key)}>
          Cancel
        </button>
      )}
    </div>
  );
}
