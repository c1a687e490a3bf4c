import { useState } from "preact/hooks";

import type { Chat } from "../chat/chat";
import { saveConversation } from "../chat/export";
import type { Conversation } from "../generated/chat/v1/chat_pb";
import { useAction } from "./action";

/** A button that saves a conversation with its files, and shows the progress. */
export function SaveConversation({ chat, about }: { chat: Chat; about: Conversation }) {
  const action = useAction(`Saving ${about.name}`);
  const [progress, setProgress] = useState("");
  const save = async () => {
    setProgress("");
    const missing = await saveConversation(chat, about, (done, all) => setProgress(` ${done + 1} of ${all}`));
    if (missing > 0) return `Saved, without ${missing} of the files, which the servers no longer have.`;
  };
  return (
    <>
      <button type="button" aria-disabled={action.isRunning} onClick={() => action.start(save)}>
        {action.isRunning ? `Saving${progress}…` : "Save a copy with all files"}
      </button>
      {action.status}
    </>
  );
}
