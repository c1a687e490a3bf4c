import { signal } from "@preact/signals";
import { useState } from "preact/hooks";

import { go } from "../app";
import type { Chat } from "../chat/chat";
import { Dialog } from "./panel";
import { People } from "./people";

/** Whether the dialog is open. */
export const isStartingChat = signal(false);

/** The dialog that starts a conversation with an account, or creates a group. */
export function StartChat({ chat }: { chat: Chat }) {
  const close = () => (isStartingChat.value = false);
  const [chosen, choose] = useState<readonly string[]>([]);
  const [name, setName] = useState("");
  const [problem, setProblem] = useState("");
  const isGroup = chosen.length > 1 || name !== "";
  const begin = async (event: SubmitEvent) => {
    event.preventDefault();
    if (!isGroup) {
      const known = chat.conversations.value.find((about) => !about.isGroup && about.name === chosen[0]);
      go(known ? `/c/${known.id}` : `/to/${encodeURIComponent(chosen[0])}`);
      return close();
    }
    try {
      const value = { name: name || chosen.join(", ").slice(0, 60), members: [...chosen] };
      const group = await chat.client.executeOnce({ case: "createGroup", value }, "conversation");
      await chat.feed.sync();
      go(`/c/${group.id}`);
      close();
    } catch (error) {
      setProblem((error as Error).message);
    }
  };
  return (
    <Dialog title="New conversation" close={close}>
      <form onSubmit={begin}>
        <People chat={chat} chosen={chosen} choose={choose} without={[chat.account]} />
        {chosen.length > 0 && (
          <label class="field">
            Name of the group
            <input value={name} onInput={(event) => setName(event.currentTarget.value)} placeholder="Only for groups" maxLength={64} />
          </label>
        )}
        {problem && (
          <p class="error" role="alert">
            {problem}
          </p>
        )}
        <button class="primary" disabled={chosen.length === 0 && !name}>
          {isGroup ? "Create the group" : "Write a message"}
        </button>
      </form>
    </Dialog>
  );
}
