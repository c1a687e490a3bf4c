import { useEffect, useState } from "preact/hooks";

import { changePassword } from "../account/password";
import { forgetLogin } from "../account/stored";
import { leave, LOGIN } from "../app";
import type { Chat } from "../chat/chat";
import { pause } from "../net/nodes";
import { canNotify, isAllowed } from "../notifications";
import type { LoginInfo } from "../generated/chat/v1/chat_pb";
import { sizeText } from "./attachment";
import { Dialog } from "./panel";
import { AccountName, RecoveryForm } from "./recovery";
import { Name, visible } from "./text";
import { dateOf, shortText } from "./times";

/** How long logging out waits for the servers. Without an answer, only this browser forgets the login. */
const LOGOUT_MS = 3_000;

/** Runs the action of a form or button, and shows the text that it returns, or its error. */
type Attempt = (done: () => Promise<string | void>) => Promise<void>;
type Part = { chat: Chat; attempt: Attempt };

export function Settings({ chat, close }: { chat: Chat; close: () => void }) {
  const details = chat.details.value;
  const [notice, setNotice] = useState({ text: "", isError: false });
  const attempt: Attempt = async (done) => {
    try {
      setNotice({ text: (await done()) ?? "", isError: false });
      await chat.loadDetails();
    } catch (error) {
      setNotice({ text: (error as Error).message, isError: true });
    }
  };
  useEffect(() => void attempt(async () => {}), []);
  const parts = { chat, attempt };
  const logOut = async () => {
    forgetLogin(chat.account);
    await Promise.race([chat.logOut().catch(() => {}), pause(LOGOUT_MS)]);
    leave();
  };
  return (
    <Dialog title={visible(chat.account)} close={close}>
      {notice.text && (
        <p class={notice.isError ? "error" : "success"} role="alert">
          {notice.text}
        </p>
      )}
      <Notifications chat={chat} />
      <Logins {...parts} logins={details?.logins ?? []} />
      <Password {...parts} />
      <RecoveryForm {...parts} hasCode={details?.hasRecoveryKey ?? false} />
      <Deletion {...parts} />
      {details && details.fileBytesMax > 0n && (
        <p class="hint">
          The files on this server take {sizeText(Number(details.fileBytes))} of {sizeText(Number(details.fileBytesMax))}.
        </p>
      )}
      <details>
        <summary>Keys</summary>
        <dl class="keys">
          <dt>Ctrl K</dt>
          <dd>Find a conversation</dd>
          <dt>Alt ↑ ↓</dt>
          <dd>The conversation above or below</dd>
          <dt>↑</dt>
          <dd>In an empty field: edit your last message</dd>
          <dt>Shift Enter</dt>
          <dd>A new line</dd>
          <dt>↑ ↓ in the messages</dt>
          <dd>Choose one; then R replies, + reacts, E edits, Del deletes</dd>
        </dl>
      </details>
      <div class="row">
        <button type="button" onClick={() => leave("", LOGIN)}>
          Switch account
        </button>
        <button type="button" onClick={logOut}>
          Log out
        </button>
      </div>
    </Dialog>
  );
}

function Notifications({ chat }: { chat: Chat }) {
  const [isOn, setOn] = useState(isAllowed());
  if (!canNotify()) return <p class="hint">Browsers allow notifications only where the chat is reached by https.</p>;
  const isPushed = chat.details.value?.webPushEndpoint;
  if (isOn) return <p class="hint">You are notified of new messages{isPushed ? ", even if this page is closed" : " while this page is open"}.</p>;
  const allow = async () => {
    setOn((await Notification.requestPermission()) === "granted");
    await chat.loadDetails(); // The page subscribes with them.
  };
  return (
    <button type="button" onClick={allow}>
      Notify me of new messages
    </button>
  );
}

function Logins({ chat, attempt, logins }: Part & { logins: readonly LoginInfo[] }) {
  return (
    <details>
      <summary>Where you are logged in</summary>
      <ul class="logins">
        {logins.map(({ id, device, lastLoginUs, isThis }) => (
          <li key={String(id)}>
            <span>
              <Name of={device || "Without a device key, such as a script"} />
              <small>{isThis ? "This browser" : lastLoginUs > 0n && `Last used: ${shortText(dateOf(lastLoginUs))}`}</small>
            </span>
            {!isThis && (
              <button type="button" onClick={() => attempt(() => chat.endLogin(id))}>
                Log out
              </button>
            )}
          </li>
        ))}
      </ul>
    </details>
  );
}

const fieldsOf = (event: SubmitEvent) => {
  event.preventDefault();
  const form = event.target as HTMLFormElement;
  const fields = new FormData(form);
  form.reset();
  return (name: string) => (fields.get(name) as string | null) ?? "";
};

function Password({ chat, attempt }: Part) {
  const submit = (event: SubmitEvent) => {
    const field = fieldsOf(event);
    void attempt(async () => {
      await changePassword(chat.client, chat.account, field("old"), field("new"));
      return "The password is changed, and your other devices are logged out. Make a new recovery code below.";
    });
  };
  return (
    <details>
      <summary>Change the password</summary>
      <form onSubmit={submit}>
        <AccountName of={chat.account} />
        <input type="password" name="old" required placeholder="Old password" aria-label="Old password" autocomplete="current-password" />
        <input type="password" name="new" required placeholder="New password" aria-label="New password" autocomplete="new-password" />
        <p class="hint">A new password logs out all your other devices, and ends your recovery code.</p>
        <button>Change</button>
      </form>
    </details>
  );
}

function Deletion({ chat, attempt }: Part) {
  const submit = (event: SubmitEvent) => {
    const field = fieldsOf(event);
    void attempt(async () => {
      if (field("name") !== chat.account) return "The name is another one. Nothing was deleted.";
      const kind = field("messages") === "on" ? "eraseAccount" : "deleteAccount";
      await chat.client.execute({ case: kind, value: {} }, "accountDeleted");
      forgetLogin(chat.account);
      leave("Your account is deleted.");
    });
  };
  return (
    <details>
      <summary>Delete the account</summary>
      <form onSubmit={submit}>
        <p class="hint">
          This can't be undone. The servers' logs and saved images hold deleted messages until they are replaced, and
          backups as long as they are kept.
        </p>
        <label class="check">
          <input type="checkbox" name="messages" /> Also delete all messages that I have sent
        </label>
        <input name="name" required placeholder="Your name, to be sure" aria-label="Your name, to be sure" autocomplete="off" />
        <button class="danger">Delete my account</button>
      </form>
    </details>
  );
}
