// Shows texts of other people. Only the marks that chat/markup.ts finds become elements, and never HTML.

import type { ComponentChildren } from "preact";

import { excerpt } from "../chat/excerpt";
import { blocksOf, type Span, spansOf } from "../chat/markup";
import { EVERYONE } from "../chat/mentions";
import { visible } from "../chat/visible";

export { visible };

/** A name within other text. Its writing direction doesn't affect that text. */
export const Name = ({ of }: { of: string }) => <bdi>{visible(of)}</bdi>;

/** A text in which somebody has searched these words. */
export const Found = ({ of, sought }: { of: string; sought: string }) => (
  <bdi>{excerpt(visible(of), sought).map(({ text, isFound }) => (isFound ? <mark>{text}</mark> : text))}</bdi>
);

/** Texts of up to eight emoji characters, which are shown larger. */
const EMOJI = /^(?:[\p{Extended_Pictographic}\p{Emoji_Modifier}\u200d\ufe0f]){1,8}$/u;

interface Props {
  of: string;
  /** Names of the accounts that the text mentions. */
  mentions?: readonly string[];
  /** Name of the reader, whose mentions stand out. */
  account?: string;
}

/** Whether a mention such as `@Bob` means this account. */
const isOwn = (mention: string, account: string) =>
  [account, EVERYONE].some((name) => name.toLowerCase() === mention.slice(1).toLowerCase());

/** The text of a message. */
export function Text({ of, mentions = [], account = "" }: Props) {
  const show = (text: string) => spansOf(text, mentions).map((span) => <Marked span={span} show={show} account={account} />);
  return (
    <div class={`text ${EMOJI.test(of) ? "large" : ""}`} dir="auto">
      {blocksOf(visible(of)).map(({ kind, text, label }) => {
        if (kind === "code") return <pre dir="ltr">{label && <small>{`${label}\n`}</small>}{text}</pre>;
        return kind === "quote" ? <blockquote>{show(text)}</blockquote> : <p>{show(text)}</p>;
      })}
    </div>
  );
}

function Marked({ span: { kind, text }, show, account }: { span: Span; show: (text: string) => ComponentChildren; account: string }) {
  switch (kind) {
    case "code":
      return <code>{text}</code>;
    case "bold":
      return <b>{show(text)}</b>;
    case "mention":
      return <span class={isOwn(text, account) ? "mention own" : "mention"}>{text}</span>;
    case "link":
      return (
        <a href={text} target="_blank" rel="noopener noreferrer">
          {text}
        </a>
      );
    default:
      return <>{text}</>;
  }
}
