import type { Post } from "../chat/change";
import type { Chat } from "../chat/chat";
import type { LocalFile } from "../chat/local-files";
import type { Entry } from "../chat/outbox";
import { isLive } from "../net/events";
import { sizeText } from "./attachment";
import { Avatar } from "./avatar";
import { Failure } from "./changes";
import { Icon } from "./icons";
import { Name, Text, visible } from "./text";

interface Props {
  chat: Chat;
  entries: readonly Entry[];
  /** Whether the message before them has the same sender. Then the first one has no header. */
  isContinued: boolean;
  /** Moves a message back to the input field, if there is one. */
  takeBack?: (entry: Entry) => void;
}

/** The new messages of a conversation that aren't acknowledged yet. */
export const Pending = ({ chat, entries, isContinued, takeBack }: Props) =>
  entries.map((entry, index) => <Row key={entry.key} {...{ chat, entry, takeBack }} isContinued={isContinued || index > 0} />);

function Row({ chat, entry, isContinued, takeBack }: Omit<Props, "entries"> & { entry: Entry }) {
  const [{ text, file }, { error }] = [entry.change as Post, entry];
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
        {text && <Text of={text} />}
        {file && <Upload {...{ chat, entry, file }} />}
        {error !== undefined && <Failure {...{ chat, entry, takeBack }} />}
        {!error && !isLive.value && <small>Waiting for the connection</small>}
      </div>
    </article>
  );
}

/** Shows a file, and unless it was refused, how much of it has been uploaded. */
function Upload({ chat, entry, file }: { chat: Chat; entry: Entry; file: LocalFile }) {
  const { key, bytes } = chat.outbox.upload.value;
  const uploaded = key === entry.key ? bytes : 0;
  return (
    <div class="upload">
      <Icon name="file" />
      <span>
        <bdi>{visible(file.name)}</bdi>
        {!entry.error && <progress max={file.size} value={uploaded} aria-label="Uploaded" />}
        <small hidden={file.size === 0}>{entry.error ? sizeText(file.size) : `${sizeText(uploaded)} of ${sizeText(file.size)}`}</small>
      </span>
      {!entry.error && !entry.session && (
        <button type="button" onClick={() => chat.outbox.remove(entry.key)}>
          Cancel
        </button>
      )}
    </div>
  );
}
