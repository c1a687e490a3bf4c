import { useEffect, useRef, useState } from "preact/hooks";

import type { Chat } from "../chat/chat";
import { summary } from "../chat/notices";
import { findMessages } from "../chat/search";
import type { Message } from "../generated/chat/v1/chat_pb";
import { Panel } from "./panel";
import { Found, Name } from "./text";
import { dateOf, shortText } from "./times";

/** How long to wait after a key was pressed before searching. */
const PAUSE_MS = 250;
const RESULTS_MAX = 100;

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
  const [found, setFound] = useState<readonly Message[]>([]);
  const [isSearching, setSearching] = useState(false);

  useEffect(() => input.current?.select(), []);
  useEffect(() => {
    setFound([]);
    setSearching(text !== "");
    if (!text) return;
    let isCurrent = true;
    const search = async () => {
      for await (const found of findMessages(chat.client, conversation, text, RESULTS_MAX)) {
        if (!isCurrent) return;
        setFound(found);
      }
      setSearching(false);
    };
    const timer = setTimeout(() => void search().catch(() => setSearching(false)), PAUSE_MS);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [text, conversation]);

  return (
    <Panel title="Search" close={close}>
      <input ref={input} type="search" value={text} onInput={(event) => setSought(event.currentTarget.value)} placeholder="Find messages" aria-label="Find messages" />
      <p class="hint" role="status">
        {isSearching ? "Searching…" : text && (found.length === 0 ? "No message has this text." : `${found.length} found`)}
      </p>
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
    </Panel>
  );
}
