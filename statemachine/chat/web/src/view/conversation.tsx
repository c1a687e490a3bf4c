import { useEffect, useLayoutEffect, useMemo, useState } from "preact/hooks";

import { go } from "../app";
import type { Change, Place } from "../chat/change";
import type { Chat } from "../chat/chat";
import type { Entry } from "../chat/outbox";
import { here, typing } from "../chat/presence";
import type { Conversation as About, Message } from "../generated/chat/v1/chat_pb";
import { Outcome, useAction } from "./action";
import { Avatar } from "./avatar";
import { Changes } from "./changes";
import { Composer, returnToDraft } from "./composer";
import { ContactDetails, GroupDetails } from "./details";
import { IconButton } from "./icons";
import { useLoad } from "./load";
import type { Actions } from "./message";
import { Messages } from "./messages";
import { isOverlay } from "./panel";
import { Pending } from "./pending";
import { routeTo } from "./routes";
import { Search } from "./search";
import { Name, visible } from "./text";
import { Closed, entriesAt, routeOfPlace } from "./unlisted";

/** A conversation. Without `about`, there is none yet, and the first message to the account `name` creates it. */
export function Conversation({ chat, about, name, message: linked }: { chat: Chat; about?: About; name: string; message: bigint }) {
  const id = about?.id ?? 0n;
  const place: Place = { id, name, isGroup: about?.isGroup ?? false };
  const timeline = about && chat.timeline(id);
  const [marked, setMarked] = useState<{ id: bigint }>();
  const [side, setSide] = useState<"search" | "details">();
  const [sought, setSought] = useState("");
  const [readUpTo, setReadUpTo] = useReadUpTo(chat, about);
  const navigation = useAction(`Loading messages of ${name}`);

  const show = async (message: bigint) => {
    if (isOverlay.matches) setSide(undefined);
    if (!timeline!.messages.value.some(({ id }) => id === message)) await timeline!.loadAround(message);
    setMarked({ id: message });
  };
  const opening = useLoad([timeline, linked], async () => (linked ? show(linked) : timeline?.open(about?.unread ? about.readUpTo : undefined)));
  const jump = (message: bigint) => navigation.start(() => show(message));

  const all = chat.outbox.shown.value;
  const [posts, changes] = useMemo(() => {
    const entries = entriesAt(chat, routeOfPlace(chat, place));
    return [entries.filter(({ change }) => change.kind === "post"), entries.filter(({ change }) => change.kind !== "post")];
  }, [all, id]);
  const queue = (change: Change) => chat.outbox.add(place, change);
  const edit = ({ id: messageId, text }: Message) => {
    const draft = chat.drafts.get(place);
    if (draft.edit?.messageId === messageId || !mayDropEdit()) return;
    // Continue from an edit that is still in the outbox.
    const pending = changes.map(({ change }) => change).findLast((change) => change.kind === "edit" && change.messageId === messageId);
    chat.drafts.update(place, { edit: { messageId, text: pending?.kind === "edit" ? pending.text : text } });
  };
  const mayDropEdit = () => {
    const { edit } = chat.drafts.get(place);
    const isUnchanged = !edit || timeline?.messages.value.some(({ id, text }) => id === edit.messageId && text === edit.text);
    return isUnchanged || confirm("Discard the edit that you have begun?");
  };
  const actions: Omit<Actions, "choose"> = {
    account: chat.account,
    reply: ({ id: messageId, from, text }) => mayDropEdit() && chat.drafts.update(place, { edit: undefined, replyTo: { messageId, from, text: text.slice(0, 100) } }),
    edit,
    react: ({ id: messageId }, reaction) => queue({ kind: "react", messageId, reaction }),
    unsend: ({ id: messageId }) => confirm("Delete this message for everybody?") && queue({ kind: "unsend", messageId }),
    jump,
  };
  const markAllRead = () => queue({ kind: "readUpTo", messageId: about?.last?.id ?? 0n });
  const editLast = () => {
    const last = timeline?.messages.value.findLast(({ from, text, notice }) => from === chat.account && text && !notice);
    if (last) edit(last);
  };
  const takeBack = about?.isDeleted ? undefined : (entry: Entry) => returnToDraft(chat, place, entry);
  // A refused file stays in the conversation, where the user can send it again after freeing space.
  const refused = posts.find(({ error, isUnknown, change }) => error !== undefined && !isUnknown && change.kind === "post" && !change.file);
  const changeList = <Changes {...{ chat, takeBack }} entries={changes} />;
  const Details = about?.isGroup ? GroupDetails : ContactDetails;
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
              aria-disabled={chat.outbox.isPending(place, "mute")}
              onClick={() => queue({ kind: "mute", isMuted: !about.isMuted })}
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
            <Messages key={String(id)} {...{ chat, timeline, posts, readUpTo, marked, actions, navigation, show, takeBack, markAllRead }} status={opening.status} />
          ) : (
            <div class="history">
              <div class="messages">
                <Beginning chat={chat} name={name} />
                <Pending {...{ chat, takeBack }} entries={posts} isContinued={false} />
              </div>
            </div>
          )}
          {navigation.status}
          {side !== "details" && changeList}
          {about?.isDeleted ? (
            <Closed {...{ chat, place }}>This account has been deleted.</Closed>
          ) : (
            <Composer {...{ chat, place, refused, editLast }} sent={() => setReadUpTo(undefined)} />
          )}
        </div>
        {side === "search" && about && <Search {...{ chat, sought, setSought, jump }} conversation={id} close={() => setSide(undefined)} />}
        {side === "details" && about && <Details {...{ chat, about, changeList }} close={() => setSide(undefined)} />}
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

/** Stands above the first message to an account. If the route has the name in another case, goes to the account's route. */
function Beginning({ chat, name }: { chat: Chat; name: string }) {
  const { value: found, isDone, status } = useLoad([name], async () => {
    const { accounts } = await chat.client.query({ case: "listAccounts", value: { pattern: name } }, "accounts");
    return accounts.includes(name) ? name : accounts.find((account) => account.toLowerCase() === name.toLowerCase());
  });
  useLayoutEffect(() => void (found && found !== name && go(routeTo(found))), [found]);
  if (!found) return <div class="beginning">{isDone ? <Outcome text={`Nobody here is called ${name}.`} /> : status}</div>;
  return (
    <p class="beginning">
      This is the beginning of your conversation with <Name of={name} />.
    </p>
  );
}

/** The line below the name: who is typing, or whether the other account is online, or how many members a group has. */
function Status({ about, name }: { about?: About; name: string }) {
  const names = (about && typing.value.get(about.id)) ?? [];
  if (names.length > 0) return <p class="typing">{about?.isGroup ? `${names.slice(0, 3).map(visible).join(", ")} typing…` : "typing…"}</p>;
  if (about?.isGroup) return <p>{about.members === 1 ? "Only you" : `${about.members} members`}</p>;
  if (about?.isDeleted) return <p>Deleted account</p>;
  return <p>{here.value.has(name) ? "Online" : "Away"}</p>;
}
