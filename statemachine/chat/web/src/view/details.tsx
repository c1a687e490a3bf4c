import { useEffect, useState } from "preact/hooks";

import { go } from "../app";
import type { Chat } from "../chat/chat";
import type { Accounts, Conversation } from "../generated/chat/v1/chat_pb";
import { Avatar } from "./avatar";
import { IconButton } from "./icons";
import { Panel } from "./panel";
import { People } from "./people";
import { SaveConversation } from "./saving";
import { Name, visible } from "./text";

/** The panel of a conversation of two. */
export const ContactDetails = ({ chat, about, close }: { chat: Chat; about: Conversation; close: () => void }) => (
  <Panel title="Conversation" close={close}>
    <SaveConversation chat={chat} about={about} />
  </Panel>
);

/** The panel with the name and the members of a group, where both can be changed. */
export function GroupDetails({ chat, about, close }: { chat: Chat; about: Conversation; close: () => void }) {
  const [{ accounts: members, admins }, setMembers] = useState<Pick<Accounts, "accounts" | "admins">>({ accounts: [], admins: [] });
  const [invited, invite] = useState<readonly string[]>();
  const [name, setName] = useState(about.name);
  const [problem, setProblem] = useState("");
  const { id: conversation, last } = about;
  const change = last?.notice && last.id;
  useEffect(() => {
    const listed = chat.client.query({ case: "listMembers", value: { conversation } }, "accounts");
    listed.then(setMembers, (error) => setProblem(error.message));
  }, [about.members, change, conversation]);

  const attempt = async (done: () => Promise<unknown>) => {
    try {
      await done();
      setProblem("");
    } catch (error) {
      setProblem((error as Error).message);
    }
  };
  const remove = (account: string) =>
    attempt(async () => {
      if (!confirm(`Remove ${account} from ${about.name}?`)) return;
      await chat.execute({ case: "removeMember", value: { conversation, account } }, "conversation");
    });
  const toggleAdmin = (account: string) =>
    attempt(async () => {
      const value = { conversation, account, isAdmin: !admins.includes(account) };
      await chat.execute({ case: "setAdmin", value }, "conversation");
    });
  const rename = () => attempt(() => chat.execute({ case: "renameGroup", value: { conversation, name } }, "conversation"));
  const add = () =>
    attempt(async () => {
      const value = { conversation, accounts: [...(invited ?? [])] };
      await chat.execute({ case: "invite", value }, "conversation");
      invite(undefined);
    });
  const leave = () =>
    attempt(async () => {
      if (!confirm(`Leave ${about.name}? You won't see its messages any more.`)) return;
      await chat.execute({ case: "leaveGroup", value: { conversation } }, "done");
      go("/");
    });
  return (
    <Panel title="Group" close={close}>
      <form class="row" onSubmit={(event) => (event.preventDefault(), void rename())}>
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} aria-label="Name of the group" maxLength={64} />
        <button disabled={!name.trim() || name === about.name}>Rename</button>
      </form>
      {problem && (
        <p class="error" role="alert">
          {problem}
        </p>
      )}
      {invited ? (
        <>
          <People chat={chat} chosen={invited} choose={invite} without={members} />
          <button type="button" class="primary" disabled={invited.length === 0} onClick={add}>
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
      <button type="button" class="danger" onClick={leave}>
        Leave the group
      </button>
    </Panel>
  );
}
