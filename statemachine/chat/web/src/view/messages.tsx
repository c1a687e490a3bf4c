import { type ComponentChildren, Fragment } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import type { Chat } from "../chat/chat";
import type { Entry } from "../chat/outbox";
import type { Timeline } from "../chat/timeline";
import type { Message } from "../generated/chat/v1/chat_pb";
import type { Action } from "./action";
import { Icon } from "./icons";
import { type Actions, MessageRow, Pure } from "./message";
import { Pending } from "./pending";
import { Scroller } from "./scroller";
import { dateOf, dayText, isSameDay, today } from "./times";

/** Consecutive messages of the same sender share a header if the time between two of them is shorter than this. */
const CONTINUED_US = 5n * 60_000_000n;

interface Props {
  chat: Chat;
  timeline: Timeline;
  /** The conversation's new messages in the outbox. */
  posts: readonly Entry[];
  /** The progress or the error of opening the timeline. */
  status: ComponentChildren;
  /** Loads another part of the timeline. */
  navigation: Action;
  /** Scrolls to a message, and highlights it. */
  show: (id: bigint) => Promise<void>;
  /** Id of the last message above the line "New". Undefined if no message was unread. */
  readUpTo?: bigint;
  /** The message to scroll to and highlight, for example after a search. */
  marked?: { id: bigint };
  actions: Omit<Actions, "choose">;
  /** Moves a refused message back to the input field, if there is one. */
  takeBack?: (entry: Entry) => void;
  /** Marks the whole conversation as read, including the messages that weren't shown. */
  markAllRead: () => void;
}

/** The history of a conversation. Scrolling loads more messages. New ones don't change the scroll position. */
export function Messages({ chat, timeline, posts, status, navigation, show, readUpTo, marked, actions, takeBack, markAllRead }: Props) {
  const box = useRef<HTMLDivElement>(null);
  const [scroller, setScroller] = useState<Scroller>();
  const [chosen, choose] = useState<bigint>();
  const [all] = useState(() => ({ ...actions, choose }));
  Object.assign(all, actions);

  useLayoutEffect(() => {
    const scroller = new Scroller(box.current!, timeline, chat.account, chat.reading);
    setScroller(scroller);
    return () => scroller.stop();
  }, [timeline]);
  const messages = timeline.messages.value;
  useLayoutEffect(() => scroller?.settle(), [messages, posts, scroller]);
  useLayoutEffect(() => {
    if (marked) document.getElementById(`m${marked.id}`)?.scrollIntoView({ block: "center" });
  }, [marked]);

  const toLatest = () => {
    if (!timeline.hasNewer.value) return scroller?.toEnd();
    navigation.start(() => timeline.loadLatest().then(() => scroller?.toEnd()));
  };
  const toFirstUnread = (readMark: bigint) =>
    navigation.start(async () => {
      await timeline.loadAround(readMark);
      await show(timeline.messages.value.find(({ id }) => id > readMark)?.id ?? readMark);
    });
  // Show what the user has just sent.
  const sent = useRef(posts.length);
  useEffect(() => {
    if (posts.length > sent.current) toLatest();
    sent.current = posts.length;
  }, [posts.length]);
  // The feed may have a message before its response arrives.
  const pending = posts.filter((entry) => entry.error !== undefined || !messages.some((message) => looksLike(entry, message, chat.account)));

  const press = (event: KeyboardEvent) => {
    const row = (event.target as Element).closest(".message, .messages")!;
    if (event.target !== row || event.ctrlKey || event.metaKey || event.altKey) return;
    const rows = [...box.current!.querySelectorAll<HTMLElement>(".message:not(.pending)")];
    const index = rows.indexOf(row as HTMLElement);
    const message = messages[index];
    const isOwn = message?.from === chat.account;
    if (event.key === "ArrowUp") rows.at(index < 0 ? -1 : Math.max(0, index - 1))?.focus();
    else if (event.key === "ArrowDown" && index >= 0) rows[index + 1]?.focus();
    else if (!message || message.notice) return;
    else if (event.key === "r") actions.reply(message);
    else if (event.key === "+") row.querySelector<HTMLElement>(".tools [data-more]")?.click();
    else if (event.key === "e" && isOwn && message.text) actions.edit(message);
    else if (event.key === "Delete" && isOwn) actions.unsend(message);
    else return;
    event.preventDefault();
  };

  const last = messages.at(-1);
  const isOwnLast = last?.from === chat.account && !last.notice;
  const isAway = timeline.hasNewer.value || scroller?.isAway.value;
  const { unread = 0, readUpTo: readMark = 0n } = chat.conversation(timeline.conversation) ?? {};
  const unreadText = `${unread.toLocaleString()} unread`;
  const hasSkipped = unread > 0 && timeline.hasSkipped.value;
  return (
    <div class="history">
      <div
        class="messages"
        ref={box}
        role="log"
        aria-label="Messages"
        tabIndex={0}
        onKeyDown={press}
        onPointerLeave={({ pointerType }) => pointerType === "mouse" && choose(undefined)}
        onFocusOut={({ relatedTarget: next }) => next && !box.current?.contains(next as Node) && choose(undefined)}
      >
        {!timeline.isReady.value && <div class="loading">{status}</div>}
        {timeline.hasOlder.value && <p class="loading">Loading earlier messages…</p>}
        {timeline.isReady.value && !timeline.hasOlder.value && <p class="beginning">This is the beginning of the conversation.</p>}
        <Rows {...{ messages, readUpTo, chosen }} marked={marked?.id} today={today.value} actions={all} />
        {!timeline.hasNewer.value && <Pending {...{ chat, takeBack }} entries={pending} isContinued={isOwnLast} />}
      </div>
      {hasSkipped && (
        <div class="skipped">
          <button type="button" onClick={() => toFirstUnread(readMark)}>
            Go to the first of {unreadText}
          </button>
          <button type="button" onClick={markAllRead}>
            Mark as read
          </button>
        </div>
      )}
      {isAway && (
        <button type="button" class="to-latest" onClick={toLatest}>
          <Icon name="down" /> {unread > 0 && !hasSkipped ? unreadText : "Newest messages"}
        </button>
      )}
    </div>
  );
}

/** Whether a message looks like an entry in flight. It only hides the entry's row: the response decides the outcome. */
const looksLike = ({ change, session, sentAfter = 0n }: Entry, { id, from, notice, text, file }: Message, account: string) =>
  session !== undefined && change.kind === "post" && id > sentAfter && from === account && !notice && text === change.text && file?.name === change.file?.name;

interface RowsProps {
  messages: readonly Message[];
  readUpTo?: bigint;
  chosen?: bigint;
  marked?: bigint;
  /** Makes "Today" change at midnight. */
  today: number;
  actions: Actions;
}

/** The messages, with dates and the line "New". While new messages only arrive below them, they needn't be rendered. */
class Rows extends Pure<RowsProps> {
  render({ messages, readUpTo, chosen, marked, actions }: RowsProps) {
    return rows(messages, readUpTo, actions.account).map(({ message, day, isFirstUnread, isContinued }) => (
      <Fragment key={String(message.id)}>
        {day && (
          <h3 class="day">
            <span>{day}</span>
          </h3>
        )}
        {isFirstUnread && (
          <h3 class="day unread-line">
            <span>New</span>
          </h3>
        )}
        <MessageRow
          message={message}
          isContinued={isContinued}
          isChosen={chosen === message.id}
          isMarked={marked === message.id}
          actions={actions}
        />
      </Fragment>
    ));
  }
}

/** Computes for each message whether it follows a date or the line "New", and whether it has a header. */
function rows(messages: readonly Message[], readUpTo: bigint | undefined, account: string) {
  let before: Message | undefined;
  let isUnreadShown = false;
  return messages.map((message) => {
    const [date, last] = [dateOf(message.timeUs), before && dateOf(before.timeUs)];
    const day = last && isSameDay(last, date) ? "" : dayText(date);
    const isFirstUnread = !isUnreadShown && readUpTo !== undefined && message.id > readUpTo && message.from !== account;
    isUnreadShown ||= isFirstUnread;
    const isNear = before?.from === message.from && message.timeUs - before.timeUs < CONTINUED_US;
    const isContinued = isNear && !day && !isFirstUnread && !message.replyTo && !before?.notice;
    before = message;
    return { message, day, isFirstUnread, isContinued };
  });
}
