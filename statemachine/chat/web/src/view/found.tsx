import { go } from "../app";
import type { Chat } from "../chat/chat";
import { summary } from "../chat/notices";
import { findAccounts, findMessages } from "../chat/search";
import type { Conversation, Message } from "../generated/chat/v1/chat_pb";
import { Avatar } from "./avatar";
import { type Publish, TYPING_MS, useLimit, useLoad } from "./load";
import { routeTo } from "./routes";
import { Found, Name } from "./text";
import { dateOf, shortText } from "./times";

/** The limits of a search: how many conversations it reads, the newest first, and how many messages of each and people it shows. */
const LIMITS = { conversations: 50, messages: 3, people: 5 };

interface Results {
  people: readonly string[];
  messages: readonly { message: Message; about: Conversation }[];
  /** Whether a limit has left something out. */
  isCut: boolean;
}

interface Props {
  chat: Chat;
  sought: string;
  /** The conversations that the sidebar shows for `sought`. */
  shown: readonly Conversation[];
  close: () => void;
}

/** Search results below the list of conversations: further accounts, and messages of all conversations. */
export function FoundElsewhere({ chat, sought, shown, close }: Props) {
  const [scale, more] = useLimit(sought, 1);
  const options = { revision: `${scale} ${chat.revisions.messages.value}`, delayMs: TYPING_MS };
  const { value, isDone, status } = useLoad<Results>([sought], (publish) => search({ chat, sought, shown }, scale ** 2, publish), options);
  const { people = [], messages = [], isCut } = value ?? {};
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
            <button type="button" class="entry" onClick={() => open(routeTo(name))}>
              <Avatar name={name} />
              <span class="name">
                <Name of={name} />
              </span>
              <span class="preview">Write a message</span>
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
      {status}
      {isDone && (
        <p class="hint" role="status">
          {isCut ? <>There may be more. {more}</> : people.length + messages.length === 0 && "Nothing else was found."}
        </p>
      )}
    </>
  );
}

/** Searches within `scale` times the `LIMITS`. */
async function search({ chat, sought, shown }: Omit<Props, "close">, scale: number, publish: Publish<Results>) {
  const known = new Set([chat.account, ...shown.filter(({ isGroup, isDeleted }) => !isGroup && !isDeleted).map(({ name }) => name)]);
  const { names: people, isCut } = await findAccounts(chat.client, sought, LIMITS.people * scale, (name) => !known.has(name));
  const all = chat.conversations.value;
  const [searched, max] = [all.slice(0, LIMITS.conversations * scale), LIMITS.messages * scale];
  let results: Results = { people, messages: [], isCut: isCut || searched.length < all.length };
  for (const about of searched) {
    const before = results;
    for await (const found of findMessages(chat.client, about.id, sought, max + 1)) {
      const messages = [...before.messages, ...found.slice(0, max).map((message) => ({ message, about }))];
      publish((results = { people, messages, isCut: before.isCut || found.length > max }));
    }
  }
  return results;
}
