import { useState } from "preact/hooks";

import { changePassword } from "../account/password";
import { deleteAccount, leave, LOGIN, logOut, recoveryCode, recoveryOffer } from "../app";
import type { Chat } from "../chat/chat";
import { OutcomeUnknown } from "../chat/client";
import { hasUnsent } from "../chat/unsent";
import { canNotify, isAllowed } from "../notifications";
import { submitting, useAction } from "./action";
import { sizeText } from "./attachment";
import { useLoad } from "./load";
import { Dialog } from "./panel";
import { AccountName, NewPassword, newPassword, PasswordField } from "./password";
import { RecoveryForm } from "./recovery";
import { Name, visible } from "./text";
import { dateOf, shortText } from "./times";

/** `changed` loads the account's details again. */
type Part = { chat: Chat; changed: () => void };

export function Settings({ chat, close }: { chat: Chat; close: () => void }) {
  const details = chat.details.value;
  const { status, reload } = useLoad([chat], () => chat.loadDetails());
  const parts = { chat, changed: reload };
  const leaving = useAction("Logging out");
  const confirmAndLogOut = async () => {
    const isLossless = !hasUnsent(chat.store) && chat.drafts.places().length === 0;
    if (isLossless || confirm("Log out, and discard your drafts and what isn't sent yet?")) await logOut(chat);
  };
  return (
    <Dialog title={visible(chat.account)} close={close}>
      {status}
      <Notifications {...parts} />
      <Logins {...parts} />
      <Password {...parts} />
      <RecoveryForm {...parts} />
      <Deletion chat={chat} />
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
        <button type="button" disabled={leaving.isRunning} onClick={() => leave("", LOGIN)}>
          Switch account
        </button>
        <button type="button" aria-disabled={leaving.isRunning} onClick={() => leaving.start(confirmAndLogOut)}>
          Log out
        </button>
      </div>
      {leaving.status}
    </Dialog>
  );
}

function Notifications({ chat, changed }: Part) {
  const action = useAction("Notifications");
  const [isOn, setOn] = useState(isAllowed());
  if (!canNotify()) return <p class="hint">Browsers allow notifications only where the chat is reached by https.</p>;
  const isPushed = chat.details.value?.webPushEndpoint;
  if (isOn) return <p class="hint">You are notified of new messages{isPushed ? ", even if this page is closed" : " while this page is open"}.</p>;
  const allow = async () => {
    if ((await Notification.requestPermission()) !== "granted") throw new Error("This browser doesn't allow notifications. You can change that in its settings for this site.");
    setOn(true);
    changed(); // The page subscribes when it has loaded the details.
  };
  return (
    <>
      <button type="button" aria-disabled={action.isRunning} onClick={() => action.start(allow)}>
        Notify me of new messages
      </button>
      {action.status}
    </>
  );
}

function Logins({ chat, changed }: Part) {
  const action = useAction("Logging out another device");
  const logins = chat.details.value?.logins ?? [];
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
              <button type="button" aria-disabled={action.isRunning} onClick={() => action.start(() => chat.endLogin(id).finally(changed))}>
                Log out
              </button>
            )}
          </li>
        ))}
      </ul>
      {action.status}
    </details>
  );
}

function Password({ chat, changed }: Part) {
  const action = useAction("Changing the password");
  // A new password ends the recovery code, and the offer of a code has the old password.
  const dropCode = () => ([recoveryCode.value, recoveryOffer.value] = ["", undefined]);
  const submit = submitting(action, async (field) => {
    await changePassword(chat.client, chat.account, field("old"), newPassword(field)).catch((error) => {
      if (error instanceof OutcomeUnknown) dropCode();
      throw error;
    });
    dropCode();
    changed();
    return "The password is changed, and your other devices are logged out. Make a new recovery code.";
  });
  return (
    <details>
      <summary>Change the password</summary>
      <form onSubmit={submit}>
        <AccountName of={chat.account} />
        <PasswordField label="Old password" name="old" />
        <NewPassword label="New password" />
        <p class="hint">A new password logs out all your other devices, and ends your recovery code.</p>
        <button aria-disabled={action.isRunning}>Change</button>
        {action.status}
      </form>
    </details>
  );
}

function Deletion({ chat }: { chat: Chat }) {
  const action = useAction("Deleting the account");
  const submit = submitting(action, async (field) => {
    if (field("name") !== chat.account) throw new Error("That isn't your name. Nothing was deleted.");
    await deleteAccount(chat, field("messages") === "on");
  });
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
        <button class="danger" aria-disabled={action.isRunning}>
          Delete my account
        </button>
        {action.status}
      </form>
    </details>
  );
}
