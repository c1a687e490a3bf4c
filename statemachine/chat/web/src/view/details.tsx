import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { go, path } from "../app";
import type { Change } from "../chat/change";
import type { Chat } from "../chat/chat";
import type { Conversation } from "../generated/chat/v1/chat_pb";
import { Avatar } from "./avatar";
import { IconButton } from "./icons";
import { useLoad } from "./load";
import { Panel } from "./panel";
import { People } from "./people";
import { parseRoute } from "./routes";
import { SaveConversation } from "./saving";
import { Name, visible } from "./text";

interface Props {
  chat: Chat;
  about: Conversation;
  /** The conversation's pending and failed changes. The panel shows them, because it may cover the conversation. */
  changeList: ComponentChildren;
  close: () => void;
}

/** The panel of a conversation of two. */
export const ContactDetails = ({ chat, about, changeList, close }: Props) => (
  <Panel title="Conversation" close={close}>
    <SaveConversation chat={chat} about={about} />
    {changeList}
  </Panel>
);

/** The panel with the name and the members of a group, where both can be changed. */
export function GroupDetails({ chat, about, changeList, close }: Props) {
  const { id: conversation } = about;
  const listMembers = () => chat.client.query({ case: "listMembers", value: { conversation } }, "accounts");
  const { value, status } = useLoad([conversation], listMembers, { revision: chat.revisions.members.value });
  const { accounts: members = [], admins = [] } = value ?? {};
  const [invited, invite] = useState<readonly string[]>();
  /** Undefined until the user types, so that the field follows the group's name. */
  const [typed, setTyped] = useState<string>();
  const name = typed ?? about.name;

  const queue = (change: Change, done?: () => void) => chat.outbox.add(about, change, done);
  const isPending = (kind: Change["kind"]) => chat.outbox.isPending(about, kind);
  const remove = (account: string) => confirm(`Remove ${account} from ${about.name}?`) && queue({ kind: "removeMember", account });
  const toggleAdmin = (account: string) => queue({ kind: "setAdmin", account, isAdmin: !admins.includes(account) });
  const rename = () => queue({ kind: "renameGroup", name }, () => setTyped((now) => (now === name ? undefined : now)));
  const add = () => queue({ kind: "invite", accounts: [...invited!] }, () => invite(undefined));
  const leave = () => {
    if (isPending("leaveGroup") || !confirm(`Leave ${about.name}? You won't see its messages any more.`)) return;
    queue({ kind: "leaveGroup" }, () => parseRoute(path.value).id === conversation && go("/"));
  };
  return (
    <Panel title="Group" close={close}>
      <form class="row" onSubmit={(event) => (event.preventDefault(), rename())}>
        <input value={name} onInput={(event) => setTyped(event.currentTarget.value)} aria-label="Name of the group" maxLength={64} />
        <button disabled={!name.trim() || name === about.name} aria-disabled={isPending("renameGroup")}>
          Rename
        </button>
      </form>
      {status}
      {invited ? (
        <>
          <People chat={chat} chosen={invited} choose={invite} without={members} />
          <button type="button" class="primary" disabled={invited.length === 0} aria-disabled={isPending("invite")} onClick={add}>
            Add to the group
          </button>
        </>
      ) : (
        <>
          <ul class="people">
            {members.map((member) => (
              <li key={member}>
                <Avatar name={member} showsPresence />
                <span class="who">
                  <Name of={member} />
                  {admins.includes(member) && <small>Admin</small>}
                </span>
                {member !== chat.account && admins.includes(chat.account) && (
                  <>
                    <IconButton
                      icon={admins.includes(member) ? "demote" : "promote"}
                      label={admins.includes(member) ? `Dismiss ${visible(member)} as an admin` : `Make ${visible(member)} an admin`}
                      onClick={() => toggleAdmin(member)}
                    />
                    <IconButton icon="close" label={`Remove ${visible(member)}`} onClick={() => remove(member)} />
                  </>
                )}
              </li>
            ))}
          </ul>
          <button type="button" onClick={() => invite([])}>
            Add people
          </button>
        </>
      )}
      <SaveConversation chat={chat} about={about} />
      <button type="button" class="danger" aria-disabled={isPending("leaveGroup")} onClick={leave}>
        Leave the group
      </button>
      {changeList}
    </Panel>
  );
}
