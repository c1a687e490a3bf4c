import { signal } from "@preact/signals";
import { useRef, useState } from "preact/hooks";

import { go } from "../app";
import { NOWHERE } from "../chat/change";
import type { Chat } from "../chat/chat";
import { Changes } from "./changes";
import { Dialog } from "./panel";
import { People } from "./people";
import { routeTo } from "./routes";
import { entriesAt } from "./unlisted";

/** Whether the dialog is open. */
export const isStartingChat = signal(false);

/** Maximum size of the name that a group gets by default. */
const DEFAULT_NAME_BYTES = 60;

/** Returns the beginning of the members' names. It ends at a whole character. */
function defaultName(members: readonly string[]) {
  const all = members.join(", ");
  return all.slice(0, new TextEncoder().encodeInto(all, new Uint8Array(DEFAULT_NAME_BYTES)).read);
}

/** The dialog that starts a conversation with an account, or creates a group. */
export function StartChat({ chat }: { chat: Chat }) {
  const close = () => (isStartingChat.value = false);
  const form = useRef<HTMLFormElement>(null);
  const [chosen, choose] = useState<readonly string[]>([]);
  const [name, setName] = useState("");
  const isGroup = chosen.length > 1 || name !== "";
  const isCreating = isGroup && chat.outbox.isPending(NOWHERE, "createGroup");
  const open = (route: string) => {
    if (!form.current) return; // The user has closed the dialog, and may be writing elsewhere.
    go(route);
    close();
  };
  const begin = (event: SubmitEvent) => {
    event.preventDefault();
    if (!isGroup) return open(routeTo(chosen[0]));
    if (isCreating) return;
    chat.outbox.add(NOWHERE, { kind: "createGroup", name: name || defaultName(chosen), members: [...chosen] }, (id) => open(`/c/${id}`));
  };
  return (
    <Dialog title="New conversation" close={close}>
      <form ref={form} onSubmit={begin}>
        <People chat={chat} chosen={chosen} choose={choose} without={[chat.account]} />
        {(chosen.length > 0 || name) && (
          <label class="field">
            Name of the group
            <input value={name} onInput={(event) => setName(event.currentTarget.value)} placeholder="Only for groups" maxLength={64} />
          </label>
        )}
        <button class="primary" disabled={chosen.length === 0 && !name} aria-disabled={isCreating}>
          {isGroup ? "Create the group" : "Write a message"}
        </button>
        <Changes chat={chat} entries={entriesAt(chat, undefined)} />
      </form>
    </Dialog>
  );
}
