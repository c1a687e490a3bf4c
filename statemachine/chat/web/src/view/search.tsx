import { useEffect, useRef } from "preact/hooks";

import type { Chat } from "../chat/chat";
import { summary } from "../chat/notices";
import { findMessages } from "../chat/search";
import type { Message } from "../generated/chat/v1/chat_pb";
import { type Publish, TYPING_MS, useLimit, useLoad } from "./load";
import { Panel } from "./panel";
import { Found, Name } from "./text";
import { dateOf, shortText } from "./times";

const PAGE = 100;

interface Props {
  chat: Chat;
  conversation: bigint;
  sought: string;
  setSought: (text: string) => void;
  jump: (id: bigint) => void;
  close: () => void;
}

/** The panel that searches the messages of a conversation, the newest first. */
export function Search({ chat, conversation, sought: text, setSought, jump, close }: Props) {
  const input = useRef<HTMLInputElement>(null);
  useEffect(() => input.current?.select(), []);
  const words = text.trim();
  const [limit, more] = useLimit(words, PAGE);
  const search = async (publish: Publish<readonly Message[]>) => {
    let found: readonly Message[] = [];
    // One more than the limit shows whether the list is cut.
    if (words) for await (found of findMessages(chat.client, conversation, words, limit + 1)) publish(found);
    return found;
  };
  const { value: all = [], isDone, status } = useLoad([words, conversation], search, { revision: `${limit} ${chat.revisions.messages.value}`, delayMs: TYPING_MS });
  const [found, isCut] = [all.slice(0, limit), all.length > limit];

  return (
    <Panel title="Search" close={close}>
      <input ref={input} type="search" value={text} onInput={(event) => setSought(event.currentTarget.value)} placeholder="Find messages" aria-label="Find messages" />
      {words && status}
      {words && isDone && (
        <p class="hint" role="status">
          {found.length === 0 ? "No message has this text." : `${isCut ? "More than " : ""}${found.length} found`}
        </p>
      )}
      <ul class="results">
        {found.map((message) => (
          <li key={String(message.id)}>
            <button type="button" onClick={() => jump(message.id)}>
              <span>
                <b>
                  <Name of={message.from} />
                </b>
                <time>{shortText(dateOf(message.timeUs))}</time>
              </span>
              <Found of={summary(message, chat.account)} sought={text} />
            </button>
          </li>
        ))}
      </ul>
      {isCut && more}
    </Panel>
  );
}
