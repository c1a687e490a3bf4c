import { useRef, useState } from "preact/hooks";

import type { Message } from "../generated/chat/v1/chat_pb";
import { IconButton } from "./icons";
import type { Actions } from "./message";

const USUAL = ["👍", "❤️", "😂", "🎉", "👀", "✅"];
const MORE = [
  ..."😀😄😅🙂😉😊😍🤔😮😢😭😡🙄😴🤯🥳🤝👏🙏💪👋👌👎🤞".match(/./gu)!,
  ..."🔥🚀✨💯💡🐛🧪🛠📌📈🎂☕🍕🌱".match(/./gu)!,
  ...["❌", "⏳", "❓", "❗", "➕"],
];

/** The toolbar of a message, which is shown while the message has the pointer or the focus. */
export function Tools({ message, actions }: { message: Message; actions: Actions }) {
  const toolbar = useRef<HTMLDivElement>(null);
  const [isPicking, setPicking] = useState(false);
  const [isLow, setLow] = useState(false);
  const pick = () => {
    const { top = 0 } = toolbar.current?.getBoundingClientRect() ?? {};
    setLow(top > innerHeight / 2);
    setPicking(true);
  };
  const isOwn = message.from === actions.account;
  const react = (reaction: string) => {
    setPicking(false);
    actions.react(message, reaction);
  };
  return (
    <div ref={toolbar} class={`tools ${isPicking && isLow ? "above" : ""}`} role="toolbar" aria-label="Message">
      {isPicking ? (
        <Picker react={react} />
      ) : (
        <>
          {!isOwn &&
            USUAL.slice(0, 3).map((reaction) => (
              <button type="button" class="icon-button emoji" key={reaction} aria-label={`React with ${reaction}`} onClick={() => react(reaction)}>
                {reaction}
              </button>
            ))}
          {!isOwn && <IconButton icon="smile" label="React (+)" data-more onClick={pick} />}
          <IconButton icon="reply" label="Reply (R)" onClick={() => actions.reply(message)} />
          {isOwn && message.text && <IconButton icon="edit" label="Edit (E)" onClick={() => actions.edit(message)} />}
          {isOwn && <IconButton icon="trash" label="Delete for everybody (Del)" onClick={() => actions.unsend(message)} />}
        </>
      )}
    </div>
  );
}

function Picker({ react }: { react: (reaction: string) => void }) {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const typed = new FormData(event.target as HTMLFormElement).get("reaction") as string;
    const reaction = typed.replace(/\s/g, "");
    if (reaction) react(reaction);
  };
  return (
    <form class="picker" onSubmit={submit}>
      <div>
        {[...USUAL, ...MORE].map((reaction) => (
          <button type="button" class="icon-button emoji" key={reaction} aria-label={reaction} onClick={() => react(reaction)}>
            {reaction}
          </button>
        ))}
      </div>
      <input name="reaction" placeholder="Any other emoji or word, then Enter" aria-label="Any other reaction" autocomplete="off" autofocus maxLength={16} />
    </form>
  );
}
