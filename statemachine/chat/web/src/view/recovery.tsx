// Creates recovery codes. The sidebar and the settings share one action and one code, so only the valid code is shown.

import { setRecoveryCode } from "../account/password";
import { chat as openChat, recoveryCode, recoveryOffer } from "../app";
import type { Chat } from "../chat/chat";
import { submitting, useAction } from "./action";
import { AccountName, PasswordField } from "./password";

const ACTION = "Recovery code";

async function createCode(chat: Chat, password: string) {
  const code = await setRecoveryCode(chat.client, chat.account, password);
  if (openChat.value === chat) [recoveryCode.value, recoveryOffer.value] = [code, undefined];
}

const RecoveryCode = () => (
  <>
    <p class="recovery-code" role="status">
      <code>{recoveryCode.value}</code>
      <small>Write it down and keep it in a safe place. It works once, and isn't shown again.</small>
    </p>
    <button type="button" onClick={() => (recoveryCode.value = "")}>
      I have written it down
    </button>
  </>
);

/** Offers a recovery code to somebody who has just created an account, or used up a code. Shows a new code. */
export function RecoveryOffer({ chat }: { chat: Chat }) {
  const action = useAction(ACTION);
  const offer = recoveryOffer.value;
  if (!offer && !recoveryCode.value) return null;
  return (
    <section class="offer" aria-label="Recovery code">
      {offer ? (
        <>
          <p>
            {offer.isUsedUp
              ? "Your recovery code is used up. Make a new one, in case you forget your password again."
              : "If you forget your password, only a recovery code lets you in again."}
          </p>
          <div class="row">
            <button type="button" class="primary" aria-disabled={action.isRunning} onClick={() => action.start(() => createCode(chat, offer.password))}>
              {offer.isUsedUp ? "Make a new code" : "Show my code"}
            </button>
            <button type="button" onClick={() => (recoveryOffer.value = undefined)}>
              Not now
            </button>
          </div>
          {action.status}
        </>
      ) : (
        <RecoveryCode />
      )}
    </section>
  );
}

/** The form that creates a recovery code, or replaces the old one. Calls `changed` afterwards. */
export function RecoveryForm({ chat, changed }: { chat: Chat; changed: () => void }) {
  const action = useAction(ACTION);
  const details = chat.details.value;
  return (
    <details>
      <summary>Recovery code</summary>
      <p class="hint">
        If you forget your password, this code lets you set a new one.{" "}
        {details && !recoveryCode.value && (details.hasRecoveryKey ? "You have one; a new one replaces it." : "You have none yet.")}
      </p>
      {recoveryCode.value ? (
        <RecoveryCode />
      ) : (
        <form onSubmit={submitting(action, (field) => createCode(chat, field("password")).then(changed))}>
          <AccountName of={chat.account} />
          <PasswordField label="Password" />
          <button aria-disabled={action.isRunning}>Make a code</button>
          {action.status}
        </form>
      )}
    </details>
  );
}
