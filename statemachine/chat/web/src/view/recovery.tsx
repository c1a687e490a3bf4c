// Creates recovery codes, and shows each one once.

import { useState } from "preact/hooks";

import { setRecoveryCode } from "../account/password";
import { recoveryOffer } from "../app";
import type { Chat } from "../chat/chat";

/** Offers a recovery code to somebody who has just created an account, or used up a code. */
export function RecoveryOffer() {
  const [code, setCode] = useState("");
  const [problem, setProblem] = useState("");
  if (!recoveryOffer.value) return null;
  const { isUsedUp, create } = recoveryOffer.value;
  const close = () => (recoveryOffer.value = undefined);
  const show = () => create().then(setCode, (error: Error) => setProblem(error.message));
  return (
    <section class="offer" aria-label="Recovery code">
      {code ? (
        <RecoveryCode code={code} />
      ) : (
        <p>
          {isUsedUp
            ? "Your recovery code is used up. Make a new one, in case you forget your password again."
            : "If you forget your password, only a recovery code lets you in again."}
        </p>
      )}
      {problem && (
        <p class="error" role="alert">
          {problem}
        </p>
      )}
      <div class="row">
        {!code && (
          <button type="button" class="primary" onClick={show}>
            {isUsedUp ? "Make a new code" : "Show my code"}
          </button>
        )}
        <button type="button" onClick={close}>
          {code ? "I have written it down" : "Not now"}
        </button>
      </div>
    </section>
  );
}

const RecoveryCode = ({ code }: { code: string }) => (
  <p class="recovery-code" role="status">
    <code>{code}</code>
    <small>Write it down and keep it in a safe place. It works once, and isn't shown again.</small>
  </p>
);

/** Tells password managers to which account a password belongs. */
export const AccountName = ({ of }: { of: string }) => <input name="account" value={of} autocomplete="username" hidden readOnly />;

/** The form that creates a recovery code, or replaces the old one. */
export function RecoveryForm({ chat, hasCode, attempt }: { chat: Chat; hasCode: boolean; attempt: (done: () => Promise<void>) => Promise<void> }) {
  const [code, setCode] = useState("");
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const password = new FormData(event.target as HTMLFormElement).get("password") as string;
    void attempt(async () => setCode(await setRecoveryCode(chat.client, chat.account, password)));
  };
  return (
    <details>
      <summary>Recovery code</summary>
      <p class="hint">
        If you forget your password, this code lets you set a new one.{" "}
        {hasCode ? "You have one; a new one replaces it." : "You have none yet."}
      </p>
      {code ? (
        <RecoveryCode code={code} />
      ) : (
        <form onSubmit={submit}>
          <AccountName of={chat.account} />
          <input type="password" name="password" required placeholder="Password" aria-label="Password" autocomplete="current-password" />
          <button>Make a code</button>
        </form>
      )}
    </details>
  );
}
