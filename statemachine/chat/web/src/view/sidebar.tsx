import { useEffect, useRef, useState } from "preact/hooks";

import { urlOf } from "../address";
import { go, path } from "../app";
import { NOWHERE } from "../chat/change";
import type { Chat } from "../chat/chat";
import { typing } from "../chat/presence";
import { summary } from "../chat/notices";
import type { Conversation } from "../generated/chat/v1/chat_pb";
import { Avatar } from "./avatar";
import { Changes } from "./changes";
import { FoundElsewhere } from "./found";
import { Icon, IconButton } from "./icons";
import { RecoveryOffer } from "./recovery";
import { Settings } from "./settings";
import { isStartingChat, StartChat } from "./start-chat";
import { Name, visible } from "./text";
import { dateOf, shortText } from "./times";
import { entriesAt, routeOfPlace, UnlistedRows } from "./unlisted";

/** All conversations, the one with the newest message first. */
export function Sidebar({ chat }: { chat: Chat }) {
  const [filter, setFilter] = useState("");
  const [showsSettings, showSettings] = useState(false);
  const search = useRef<HTMLInputElement>(null);
  const all = chat.conversations.value;
  const sought = filter.trim().toLocaleLowerCase();
  const shown = sought ? all.filter(({ name }) => name.toLocaleLowerCase().includes(sought)) : all;
  const failed = new Set(chat.outbox.shown.value.filter(({ error }) => error !== undefined).map(({ place }) => routeOfPlace(chat, place)));

  useEffect(() => {
    const press = (event: KeyboardEvent) => {
      if (event.key === "k" && (event.ctrlKey || event.metaKey)) search.current?.focus();
      else if (event.altKey && (event.key === "ArrowUp" || event.key === "ArrowDown")) {
        const list = chat.conversations.value;
        const current = list.findIndex(({ id }) => path.value === `/c/${id}`);
        const next = list[current + (event.key === "ArrowUp" ? -1 : 1)];
        if (next) go(`/c/${next.id}`);
      } else return;
      event.preventDefault();
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, [chat]);

  const open = (event: SubmitEvent) => {
    event.preventDefault();
    if (!shown[0]) return;
    go(`/c/${shown[0].id}`);
    setFilter("");
  };
  return (
    <nav class="sidebar" aria-label="Conversations">
      <header class="bar">
        <button type="button" class="me" onClick={() => showSettings(true)} title="Your account">
          <Avatar name={chat.account} />
          <Name of={chat.account} />
        </button>
        <IconButton icon="settings" label="Settings" onClick={() => showSettings(true)} />
        <IconButton icon="plus" class="primary" label="New conversation" onClick={() => (isStartingChat.value = true)} />
      </header>
      <form class="filter" onSubmit={open}>
        <input ref={search} type="search" value={filter} onInput={(event) => setFilter(event.currentTarget.value)} placeholder="Search" aria-label="Search people, groups and messages" onKeyDown={(event) => event.key === "Escape" && setFilter("")} />
      </form>
      <RecoveryOffer chat={chat} />
      <div class="list">
        <ul>
          {!sought && <UnlistedRows chat={chat} />}
          {shown.map((about) => (
            <Row key={String(about.id)} about={about} account={chat.account} hasFailure={failed.has(`/c/${about.id}`)} />
          ))}
        </ul>
        {!chat.isReady.value && <p class="hint only-narrow">Loading…</p>}
        {chat.isReady.value && sought && <FoundElsewhere {...{ chat, shown }} sought={filter.trim()} close={() => setFilter("")} />}
        {chat.isReady.value && all.length === 0 && !sought && (
          <div class="empty">
            <p>No conversations yet.</p>
            <button type="button" class="primary only-narrow" onClick={() => (isStartingChat.value = true)}>
              Write to somebody
            </button>
          </div>
        )}
      </div>
      {!isStartingChat.value && <Changes chat={chat} entries={entriesAt(chat, undefined)} />}
      {!sought && all.some(({ unread }) => unread > 0) && <MarkAllRead chat={chat} />}
      {isStartingChat.value && <StartChat chat={chat} />}
      {showsSettings && <Settings chat={chat} close={() => showSettings(false)} />}
    </nav>
  );
}

/**
 * The button that marks all conversations as read, up to the newest message that the page knows. It is below the list,
 * so that no entry moves when it appears.
 */
const MarkAllRead = ({ chat }: { chat: Chat }) => (
  <footer>
    <button type="button" class="link" aria-disabled={chat.outbox.isPending(NOWHERE, "readMany")} onClick={() => chat.markAllRead()}>
      Mark all as read
    </button>
  </footer>
);

function Row({ about, account, hasFailure }: { about: Conversation; account: string; hasFailure: boolean }) {
  const { id, name, isGroup, isDeleted, unread, mentions, isMuted, last } = about;
  const to = `/c/${id}`;
  const isOpen = path.value === to || path.value.startsWith(`${to}/`);
  const isTyping = (typing.value.get(id)?.length ?? 0) > 0;
  const sender = !last || last.notice ? "" : last.from === account ? "You: " : isGroup ? `${visible(last.from)}: ` : "";
  return (
    <li>
      <a
        href={urlOf(to)}
        class={unread > 0 ? "entry unread" : "entry"}
        aria-current={isOpen ? "page" : undefined}
        onClick={(event) => {
          if (event.ctrlKey || event.metaKey || event.shiftKey) return;
          event.preventDefault();
          go(to);
        }}
      >
        <Avatar name={name} isGroup={isGroup} showsPresence={!isGroup && !isDeleted} />
        <span class={isDeleted ? "name deleted" : "name"}>
          <Name of={name} /> {isMuted && <Icon name="muted" />}
        </span>
        {last && <time>{shortText(dateOf(last.timeUs))}</time>}
        <span class="preview">
          {hasFailure ? <span class="failed">Something wasn't confirmed</span> : isTyping ? <em>typing…</em> : last && <bdi>{sender + visible(summary(last, account))}</bdi>}
        </span>
        {unread > 0 && (
          <span
            class={isMuted && mentions === 0 ? "badge quiet" : "badge"}
            aria-label={`${unread} unread${mentions > 0 ? ", you are mentioned" : ""}`}
          >
            {mentions > 0 && "@ "}
            {unread > 99 ? "99+" : unread}
          </span>
        )}
      </a>
    </li>
  );
}
