// Saves a conversation, and files before the servers delete them.

import { useEffect, useState } from "preact/hooks";

import type { Chat } from "../chat/chat";
import { type Progress, saveConversation, saveFiles } from "../chat/export";
import type { Conversation, Message } from "../generated/chat/v1/chat_pb";

/** A button that saves something, and shows the progress. */
function SaveButton({ text, save, class: kind }: { text: string; save: (progress: Progress) => Promise<void>; class?: string }) {
  const [progress, setProgress] = useState("");
  const [problem, setProblem] = useState("");
  const click = async () => {
    setProgress("Saving…");
    setProblem("");
    const show: Progress = (done, all) => setProgress(`Saving ${done + 1} of ${all}…`);
    await save(show).catch((error: Error) => setProblem(error.message));
    setProgress("");
  };
  return (
    <>
      <button type="button" class={kind} disabled={progress !== ""} onClick={click}>
        {progress || text}
      </button>
      {problem && (
        <p class="error" role="alert">
          {problem}
        </p>
      )}
    </>
  );
}

export const SaveConversation = ({ chat, about }: { chat: Chat; about: Conversation }) => (
  <SaveButton text="Save a copy with all files" save={(progress) => saveConversation(chat, about, progress)} />
);

/** Finds all files in the account's conversations that will soon be deleted. `known` is the last one that isn't sought. */
async function findExpiring(chat: Chat, known: bigint) {
  const found: Message[] = [];
  for (let afterId = known; ; ) {
    const page = await chat.client.query({ case: "listExpiringFiles", value: { afterId } }, "messages");
    found.push(...page.messages);
    if (!page.more) return found;
    afterId = page.nextId;
  }
}

/** Warns that old files will soon be deleted. Warns of each file until the user has saved it, or has closed the warning. */
export function ExpiringFiles({ chat }: { chat: Chat }) {
  const key = `chat.known-files ${chat.account} ${chat.client.session.lineage}`;
  const [messages, setMessages] = useState<readonly Message[]>([]);
  const { fileBytes = 0n, fileBytesMax = 0n, isOperator } = chat.details.value ?? {};
  const isNearlyFull = fileBytes * 8n > fileBytesMax * 7n;
  useEffect(() => {
    if (isNearlyFull) findExpiring(chat, BigInt(localStorage.getItem(key) ?? 0)).then(setMessages, () => {});
  }, [chat, isNearlyFull]);
  if (messages.length === 0) return null;
  const close = () => {
    localStorage.setItem(key, String(messages.at(-1)!.id));
    setMessages([]);
  };
  return (
    <section class="offer" aria-label="Old files">
      <p>
        The server has little room left. Soon it deletes {messages.length === 1 ? "an old file" : `the ${messages.length} oldest files`} of
        your conversations.
      </p>
      {isOperator && (
        <p>
          You can make more room: <code>chat settings max_file_bytes=…</code>
        </p>
      )}
      <div class="row">
        <SaveButton class="primary" text="Save" save={(progress) => saveFiles(chat, messages, progress).then(close)} />
        <button type="button" onClick={close}>
          Not needed
        </button>
      </div>
    </section>
  );
}
