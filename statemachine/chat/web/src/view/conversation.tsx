import { useEffect, useLayoutEffect, useMemo, useState } from "preact/hooks";

import { go } from "../app";
import type { Chat } from "../chat/chat";
import type { Outgoing, Quoted } from "../chat/outbox";
import { here, typing } from "../chat/presence";
import type { Conversation as About, Message } from "../generated/chat/v1/chat_pb";
import { Avatar } from "./avatar";
import { Composer, type Returned } from "./composer";
import { ContactDetails, GroupDetails } from "./details";
import { IconButton } from "./icons";
import type { Actions } from "./message";
import { Messages } from "./messages";
import { isOverlay } from "./panel";
import { Pending } from "./pending";
import { Search } from "./search";
import { Name, visible } from "./text";

/** A conversation. Without `about`, there is none yet, and the first message to the account `to` creates it. */
export function Conversation({ chat, about, to, message: linked }: { chat: Chat; about?: About; to: string; message: bigint }) {
  const id = about?.id ?? 0n;
  const name = about?.name ?? to;
  const timeline = about && chat.timeline(id);
  const [replyTo, setReplyTo] = useState<Quoted>();
  const [editing, setEditing] = useState<Message>();
  const [marked, setMarked] = useState<{ id: bigint }>();
  const [side, setSide] = useState<"search" | "details">();
  const [sought, setSought] = useState("");
  const [problem, setProblem] = useState("");
  const [readUpTo, setReadUpTo] = useReadUpTo(chat, about);

  useLayoutEffect(() => {
    if (linked) void jump(linked);
    else void timeline?.open(about?.unread ? about.readUpTo : undefined);
  }, [timeline, linked]);

  const jump = async (message: bigint) => {
    if (!timeline!.messages.value.some(({ id }) => id === message)) await timeline!.loadAround(message);
    setMarked({ id: message });
    if (isOverlay.matches) setSide(undefined);
  };
  const cancel = () => (setReplyTo(undefined), setEditing(undefined));
  /** Waits for a change of a message, and shows the error if it fails. */
  const attempt = (done: Promise<unknown>) => void done.then(() => setProblem(""), (error) => setProblem(error.message));
  const actions: Omit<Actions, "choose"> = {
    account: chat.account,
    reply: ({ id: messageId, from, text }) => (cancel(), setReplyTo({ messageId, from, text: text.slice(0, 100) })),
    edit: (message) => (cancel(), setEditing(message)),
    react: ({ id: messageId }, reaction) => attempt(chat.execute({ case: "react", value: { messageId, reaction } }, "reacted")),
    unsend: (message) => {
      if (!confirm("Delete this message for everybody?")) return;
      attempt(chat.execute({ case: "unsend", value: { messageId: message.id } }, "done"));
    },
    jump,
  };
  const send = (text: string, [file, ...others]: readonly File[]) => {
    if (editing) {
      const reopen = (error: unknown) => {
        setEditing((now) => now ?? { ...editing, text });
        throw error;
      };
      attempt(chat.execute({ case: "edit", value: { messageId: editing.id, text } }, "edited").catch(reopen));
    } else {
      setReadUpTo(undefined);
      chat.outbox.add({ conversation: id, to, text, replyTo, file });
      for (const file of others) chat.outbox.add({ conversation: id, to, text: "", file });
    }
    cancel();
  };
  const markAllRead = () => attempt(chat.execute({ case: "readUpTo", value: { conversation: id, messageId: about?.last?.id } }, "conversation"));
  const editLast = () => {
    const last = timeline?.messages.value.findLast(({ from, text, notice }) => from === chat.account && text && !notice);
    if (last) setEditing(last);
  };
  const members = async () => {
    const { accounts } = await chat.client.query({ case: "listMembers", value: { conversation: id } }, "accounts");
    return accounts.filter((name) => name !== chat.account);
  };
  const items = chat.outbox.items.value;
  const Details = about?.isGroup ? GroupDetails : ContactDetails;
  const outgoing = useMemo(() => items.filter((item) => (id && item.conversation === id) || (!item.conversation && item.to === to)), [items, id, to]);
  const draftKey = `chat.draft ${chat.account} ${about?.isGroup ? `group ${id}` : name}`;
  const { returned, takeBack } = useReturned(chat, outgoing, about?.isDeleted || editing ? undefined : draftKey, setReplyTo);
  return (
    <main class="conversation" aria-label={visible(name)}>
      <header class="bar">
        <IconButton icon="back" class="only-narrow" label="Back to all conversations" onClick={() => go("/")} />
        <Avatar name={name} isGroup={about?.isGroup} />
        <div class="title">
          <h2>
            <Name of={name} />
          </h2>
          <Status about={about} name={name} />
        </div>
        {about && (
          <>
            <IconButton
              icon={about.isMuted ? "muted" : "bell"}
              label={about.isMuted ? "Muted: notify me again" : "Mute: notify me only of mentions"}
              onClick={() => attempt(chat.execute({ case: "mute", value: { conversation: id, isMuted: !about.isMuted } }, "conversation"))}
            />
            <IconButton icon="search" label="Search in this conversation" onClick={() => setSide(side === "search" ? undefined : "search")} />
          </>
        )}
        {about && (
          <IconButton
            icon="more"
            label={about.isGroup ? "Members and name" : "More"}
            onClick={() => setSide(side === "details" ? undefined : "details")}
          />
        )}
      </header>
      <div class="body">
        <div class="column">
          {timeline ? (
            <Messages key={String(id)} {...{ chat, timeline, outgoing, readUpTo, marked, actions, takeBack, markAllRead }} />
          ) : (
            <div class="history">
              <div class="messages">
                <p class="beginning">
                  This is the beginning of your conversation with <Name of={name} />.
                </p>
                <Pending {...{ chat, takeBack }} conversation={id} items={outgoing} isContinued={false} />
              </div>
            </div>
          )}
          {problem && (
            <p class="error" role="alert">
              {problem}
            </p>
          )}
          {about?.isDeleted ? (
            <p class="closed">This account has been deleted.</p>
          ) : (
            <Composer
              placeholder={`Message ${visible(name)}`}
              textBytesMax={Number(chat.details.value?.textBytesMax ?? 0)}
              {...{ draftKey, replyTo, editing, returned, send, cancel, editLast }}
              members={about?.isGroup ? members : undefined}
              typed={() => id && chat.contacts.type(id)}
            />
          )}
        </div>
        {side === "search" && <Search {...{ chat, sought, setSought, jump }} conversation={id} close={() => setSide(undefined)} />}
        {side === "details" && <Details chat={chat} about={about!} close={() => setSide(undefined)} />}
      </div>
    </main>
  );
}

/**
 * Returns the last message above the line "New". The line stays while the messages below it are read, until the user
 * leaves the page.
 */
function useReadUpTo(chat: Chat, about: About | undefined) {
  const [readUpTo, setReadUpTo] = useState(about?.unread ? about.readUpTo : undefined);
  useEffect(() => {
    const leave = () => {
      const now = about && chat.conversation(about.id);
      setReadUpTo(now?.unread ? now.readUpTo : now?.last?.id);
    };
    addEventListener("blur", leave);
    return () => removeEventListener("blur", leave);
  }, [chat, about?.id]);
  return [readUpTo, setReadUpTo] as const;
}

/**
 * Returns refused texts to the input field. If it isn't empty, they wait until the user edits them. Without `draftKey`
 * there is no input field, or it has the text of an edited message, which isn't a draft. A refused file stays in the
 * outbox, because the input field drops its files when the user opens another conversation, for example to free space.
 */
function useReturned(chat: Chat, outgoing: readonly Outgoing[], draftKey: string | undefined, setReplyTo: (to?: Quoted) => void) {
  const [returned, setReturned] = useState<Returned>();
  const takeBack = draftKey === undefined ? undefined : (item: Outgoing) => {
    chat.outbox.remove(item.key);
    setReplyTo(item.replyTo);
    setReturned(item);
  };
  const refused = outgoing.find(({ error, file }) => error && !file);
  useEffect(() => {
    if (refused && takeBack && !localStorage.getItem(draftKey!)) takeBack(refused);
  }, [refused?.key, draftKey]);
  return { returned, takeBack };
}

/** The line below the name: who is typing, or whether the other account is online, or how many members a group has. */
function Status({ about, name }: { about?: About; name: string }) {
  const names = (about && typing.value.get(about.id)) ?? [];
  if (names.length > 0) return <p class="typing">{about?.isGroup ? `${names.slice(0, 3).map(visible).join(", ")} typing…` : "typing…"}</p>;
  if (about?.isGroup) return <p>{about.members === 1 ? "Only you" : `${about.members} members`}</p>;
  return <p>{here.value.has(name) ? "Online" : "Away"}</p>;
}
