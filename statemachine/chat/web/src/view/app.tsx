import { useLayoutEffect, useRef } from "preact/hooks";

import { BASE } from "../address";
import { chat, go, isStarting, path } from "../app";
import type { Place } from "../chat/change";
import type { Chat } from "../chat/chat";
import { trouble } from "../net/nodes";
import { Conversation } from "./conversation";
import { useDroppedFiles } from "./dropped";
import { Login } from "./login";
import { Sidebar } from "./sidebar";
import { LinkState } from "./link-state";
import { parseRoute, routeTo } from "./routes";
import { isStartingChat } from "./start-chat";
import { Unlisted } from "./unlisted";

export function App() {
  if (chat.value) return <Main key={String(chat.value.client.session.lineage)} chat={chat.value} />;
  if (!isStarting.value) return <Login />;
  return (
    <main class="starting" aria-busy="true">
      <img src={`${BASE}icon.svg`} alt="" width="56" height="56" />
      {trouble.value && <p>No server answers yet. Trying again…</p>}
    </main>
  );
}

/** What is beside the conversations while none is open. */
function Start({ chat }: { chat: Chat }) {
  const isEmpty = chat.conversations.value.length === 0;
  return (
    <main class="nothing">
      <img src={`${BASE}icon.svg`} alt="" width="56" height="56" />
      {!chat.isReady.value ? (
        <p>Loading…</p>
      ) : isEmpty ? (
        <>
          <h2>Welcome</h2>
          <p>Find people by their names, and write to one of them, or create a group.</p>
          <button type="button" class="primary" onClick={() => (isStartingChat.value = true)}>
            Write to somebody
          </button>
        </>
      ) : (
        <p>Choose a conversation.</p>
      )}
    </main>
  );
}

function Main({ chat }: { chat: Chat }) {
  useDroppedFiles(); // The browser mustn't open them instead of the chat.
  const { to, id, message = 0n } = parseRoute(path.value);
  const about = to ? chat.conversationAt({ id: 0n, name: to, isGroup: false }) : id ? chat.conversation(id) : undefined;
  const shown = useRef<Place | undefined>(undefined);
  if (about) shown.current = about;
  const former = !about && id && shown.current?.id === id ? shown.current : undefined;
  // A conversation with an account is listed from its first message until its last one is deleted.
  const name = about?.name ?? to ?? (former?.isGroup === false ? former.name : "");
  useLayoutEffect(() => {
    if (to && about) go(`/c/${about.id}`);
    else if (former && name) go(routeTo(name));
  });
  // The key must not change when the first message creates the conversation, or the component would lose its state.
  const key = about?.isGroup || about?.isDeleted ? `id ${about.id}` : name;
  const isOpen = chat.isReady.value && (name !== "" || id !== undefined);
  return (
    <div class={`app ${isOpen ? "with-conversation" : ""}`}>
      <h1 class="unseen">Chat</h1>
      <LinkState isStale={chat.feed.isUnsupported.value} />
      <Sidebar chat={chat} />
      {!isOpen ? <Start chat={chat} /> : name ? <Conversation key={key} {...{ chat, about, name, message }} /> : <Unlisted {...{ chat, former }} id={id!} />}
    </div>
  );
}
