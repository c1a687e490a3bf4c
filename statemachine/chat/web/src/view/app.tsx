import { BASE } from "../address";
import { chat, isStarting, path } from "../app";
import type { Chat } from "../chat/chat";
import { trouble } from "../net/nodes";
import { Conversation } from "./conversation";
import { useDroppedFiles } from "./dropped";
import { Login } from "./login";
import { Sidebar } from "./sidebar";
import { LinkState } from "./link-state";
import { isStartingChat } from "./start-chat";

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
  const [, kind, rest = "", message = ""] = path.value.split("/");
  const to = kind === "to" ? decodeURIComponent(rest) : "";
  const isOpen = ({ id, name, isGroup }: { id: bigint; name: string; isGroup: boolean }) =>
    kind === "c" ? String(id) === rest : !isGroup && name === to;
  const about = kind ? chat.conversations.value.find(isOpen) : undefined;
  // The key must not change when the first message creates the conversation, or the component would lose its state.
  const key = about?.isGroup ? `group ${about.id}` : (about?.name ?? to);
  return (
    <div class={`app ${about || to ? "with-conversation" : ""}`}>
      <h1 class="unseen">Chat</h1>
      <LinkState isStale={chat.feed.isUnsupported.value} />
      <Sidebar chat={chat} />
      {about || to ? (
        <Conversation key={key} chat={chat} about={about} to={about?.name ?? to} message={/^\d+$/.test(message) ? BigInt(message) : 0n} />
      ) : (
        <Start chat={chat} />
      )}
    </div>
  );
}
