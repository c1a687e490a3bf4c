import { useEffect, useState } from "preact/hooks";

import { normalizedName } from "../account/forms";
import { go } from "../app";
import type { Chat } from "../chat/chat";
import { summary } from "../chat/notices";
import { findMessages } from "../chat/search";
import type { Conversation, Message } from "../generated/chat/v1/chat_pb";
import { Avatar } from "./avatar";
import { Found, Name } from "./text";
import { dateOf, shortText } from "./times";

/** How long to wait after a key was pressed before searching. */
const PAUSE_MS = 250;
/** Maximum number of conversations whose messages are searched, the newest first. */
const CONVERSATIONS_MAX = 50;
/** Maximum number of messages that are shown for each conversation. */
const EACH_MAX = 3;
const PEOPLE_MAX = 5;

interface Found {
  people: readonly string[];
  messages: readonly { message: Message; about: Conversation }[];
  isSearching: boolean;
}

/** Search results below the list of conversations: accounts without one, and messages of all conversations. */
export function FoundElsewhere({ chat, sought, close }: { chat: Chat; sought: string; close: () => void }) {
  const { people, messages, isSearching } = useFound(chat, sought);
  const open = (to: string) => {
    go(to);
    close();
  };
  return (
    <>
      {people.length > 0 && <h3 class="section">People</h3>}
      <ul>
        {people.map((name) => (
          <li key={name}>
            <button type="button" class="entry" onClick={() => open(`/to/${encodeURIComponent(name)}`)}>
              <Avatar name={name} />
              <span class="name">
                <Name of={name} />
              </span>
              <span class="preview">Write the first message</span>
            </button>
          </li>
        ))}
      </ul>
      {messages.length > 0 && <h3 class="section">Messages</h3>}
      <ul>
        {messages.map(({ message, about }) => (
          <li key={String(message.id)}>
            <button type="button" class="entry" onClick={() => open(`/c/${about.id}/${message.id}`)}>
              <Avatar name={about.name} isGroup={about.isGroup} />
              <span class="name">
                <Name of={about.name} />
              </span>
              <time>{shortText(dateOf(message.timeUs))}</time>
              <span class="preview">
                <Found of={summary(message, chat.account)} sought={sought} />
              </span>
            </button>
          </li>
        ))}
      </ul>
      <p class="hint" role="status">
        {isSearching ? "Searching…" : people.length + messages.length === 0 && "Nothing else was found."}
      </p>
    </>
  );
}

function useFound(chat: Chat, sought: string): Found {
  const [found, setFound] = useState<Found>({ people: [], messages: [], isSearching: true });
  useEffect(() => {
    let isCurrent = true;
    const search = async () => {
      const people = await findPeople(chat, sought);
      let messages: Found["messages"] = [];
      for (const about of chat.conversations.value.slice(0, CONVERSATIONS_MAX)) {
        const before = messages;
        for await (const found of findMessages(chat.client, about.id, sought, EACH_MAX)) {
          if (!isCurrent) return;
          messages = [...before, ...found.map((message) => ({ message, about }))];
          setFound({ people, messages, isSearching: true });
        }
      }
      if (isCurrent) setFound({ people, messages, isSearching: false });
    };
    const timer = setTimeout(() => void search().catch(() => {}), PAUSE_MS);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [chat, sought]);
  return found;
}

async function findPeople(chat: Chat, sought: string) {
  const part = normalizedName(sought).replace(/[*?\s]/g, "");
  const value = { pattern: `*${part}*`, pageSize: 50 };
  const { accounts } = await chat.client.query({ case: "listAccounts", value }, "accounts");
  const known = new Set(chat.conversations.value.filter(({ isGroup }) => !isGroup).map(({ name }) => name));
  return accounts.filter((name) => name !== chat.account && !known.has(name)).slice(0, PEOPLE_MAX);
}
