import { Component } from "preact";

import { plainText } from "../chat/markup";
import { isMentioned } from "../chat/mentions";
import { noticeText, summary } from "../chat/notices";
import type { Message, Reaction } from "../generated/chat/v1/chat_pb";
import { Attachment } from "./attachment";
import { Avatar } from "./avatar";
import { Icon } from "./icons";
import { Name, Text, visible } from "./text";
import { dateOf, fullText, timeText } from "./times";
import { Tools } from "./tools";

/** Whether there is a mouse. After a tap, phones also report the pointer of one. */
const canHover = matchMedia("(hover: hover)");

/** Callbacks for the buttons of a message. */
export interface Actions {
  account: string;
  react(message: Message, reaction: string): void;
  reply(message: Message): void;
  edit(message: Message): void;
  unsend(message: Message): void;
  /** Scrolls to another message, such as a quoted one. */
  jump(id: bigint): void;
  /** Shows the toolbar of a message. Undefined hides it. */
  choose(id: bigint | undefined): void;
}

interface Props {
  message: Message;
  /** Whether the previous message has the same sender and about the same time. Then this one has no header. */
  isContinued: boolean;
  isChosen: boolean;
  isMarked: boolean;
  actions: Actions;
}

/** A component that is rendered again only if its own props have changed. */
export abstract class Pure<P extends object> extends Component<P> {
  shouldComponentUpdate(next: P) {
    return (Object.keys(next) as (keyof P)[]).some((key) => next[key] !== (this.props as P)[key]);
  }
}

/** A message of a conversation. */
export class MessageRow extends Pure<Props> {
  render({ message, isContinued, isChosen, isMarked, actions }: Props) {
    const { id, from, text, timeUs, replyTo, file, reactions, editedUs, fromDeleted } = message;
    const date = dateOf(timeUs);
    const marks = `${isContinued ? "continued" : ""} ${isMarked ? "marked" : ""} ${isMentioned(actions.account, message) ? "mentioning" : ""}`;
    const label = `${visible(from)}, ${timeText(date)}: ${visible(summary(message, actions.account))}`;
    if (message.notice) {
      return (
        <article class={`message notice ${marks}`} id={`m${id}`} tabIndex={-1} aria-label={label}>
          <Name of={noticeText(message, actions.account)} /> <time title={fullText(date)}>{timeText(date)}</time>
        </article>
      );
    }
    return (
      <article
        class={`message ${marks}`}
        id={`m${id}`}
        tabIndex={-1}
        aria-label={label}
        onPointerEnter={({ pointerType }) => pointerType === "mouse" && canHover.matches && actions.choose(id)}
        onFocusCapture={() => actions.choose(id)}
      >
        {isContinued ? (
          <time class="aside" title={fullText(date)}>
            {timeText(date)}
          </time>
        ) : (
          <Avatar name={from} />
        )}
        <div class="content">
          {!isContinued && (
            <header>
              <strong class={fromDeleted ? "deleted" : ""}>
                <Name of={from} />
              </strong>
              <time title={fullText(date)}>{timeText(date)}</time>
            </header>
          )}
          {replyTo && (
            <button type="button" class="quote" onClick={() => actions.jump(replyTo.messageId)}>
              <Icon name="reply" />
              {replyTo.from ? (
                <span>
                  <b>
                    <Name of={replyTo.from} />
                  </b>{" "}
                  <bdi>{visible(plainText(replyTo.text)) || "A file"}</bdi>
                </span>
              ) : (
                <span>Deleted message</span>
              )}
            </button>
          )}
          {text && <Text of={text} mentions={message.mentions} account={actions.account} />}
          {file && <Attachment messageId={id} file={file} />}
          {editedUs > 0n && (
            <small class="edited" title={fullText(dateOf(editedUs))}>
              edited
            </small>
          )}
          {reactions.length > 0 && <Reactions message={message} actions={actions} />}
        </div>
        {isChosen && <Tools message={message} actions={actions} />}
      </article>
    );
  }
}

/** A button for each different reaction, with its number. It adds or removes the user's own reaction. */
function Reactions({ message, actions }: { message: Message; actions: Actions }) {
  const groups = new Map<string, Reaction[]>();
  for (const one of message.reactions) groups.set(one.reaction, [...(groups.get(one.reaction) ?? []), one]);
  return (
    <div class="reactions">
      {[...groups].map(([reaction, all]) => {
        const isOwn = all.some(({ from }) => from === actions.account);
        const names = all.map(({ from }) => visible(from)).join(", ");
        return (
          <button
            type="button"
            key={reaction}
            aria-pressed={isOwn}
            disabled={message.from === actions.account}
            title={names}
            aria-label={`${visible(reaction)} by ${names}`}
            onClick={() => actions.react(message, isOwn ? "" : reaction)}
          >
            <bdi>{visible(reaction)}</bdi> {all.length > 1 && all.length}
          </button>
        );
      })}
    </div>
  );
}
