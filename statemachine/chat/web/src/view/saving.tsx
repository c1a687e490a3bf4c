import { useState } from "preact/hooks";

import type { Chat } from "../chat/chat";
import { type Progress, saveConversation } from "../chat/export";
import type { Conversation } from "../generated/chat/v1/chat_pb";

/** A button that saves a conversation with its files, and shows the progress. */
export function SaveConversation({ chat, about }: { chat: Chat; about: Conversation }) {
  const [progress, setProgress] = useState("");
  const [problem, setProblem] = useState("");
  const click = async () => {
    setProgress("Saving…");
    setProblem("");
    const show: Progress = (done, all) => setProgress(`Saving ${done + 1} of ${all}…`);
    await saveConversation(chat, about, show).catch((error: Error) => setProblem(error.message));
    setProgress("");
  };
  return (
    <>
      <button type="button" disabled={progress !== ""} onClick={click}>
        {progress || "Save a copy with all files"}
      </button>
      {problem && (
        <p class="error" role="alert">
          {problem}
        </p>
      )}
    </>
  );
}
