// Changes the password, with the old one or with the recovery code.

import { type Client, execute, OutcomeUnknown } from "../chat/client";
import { Session } from "../net/session";
import { normalizedPassword, passwordForms } from "./forms";
import { derivedKeys, type KeyPair, sign } from "./keys";
import { accountsFor, isWrongPassword } from "./login";
import { codeKeys, newCode } from "./recovery";

/** Calls `attempt` with the key pairs of all Unicode forms of a password, until one is right. */
async function withPassword<T>(account: string, typed: string, attempt: (keys: KeyPair) => Promise<T>): Promise<T> {
  let failure: unknown;
  for (const password of passwordForms(typed)) {
    try {
      return await attempt(await derivedKeys(account, password));
    } catch (error) {
      if (!isWrongPassword(error)) throw error;
      failure ??= error;
    }
  }
  throw failure;
}

/** Creates a recovery code for the account, and replaces the old one. Returns the code. */
export async function setRecoveryCode(client: Client, account: string, password: string): Promise<string> {
  const code = newCode();
  const { public: publicKey } = codeKeys(code.replaceAll("-", ""));
  await client.checkConnection();
  await withPassword(account, password, (keys) =>
    client.execute((session) => {
      const signature = sign(keys, "chat.v1 recovery\0", session.id, publicKey, account);
      return { case: "setRecoveryKey", value: { publicKey, signature } };
    }, "done"),
  );
  return code;
}

async function setPassword(session: Session, account: string, keys: KeyPair, typed: string) {
  const { public: publicKey } = await derivedKeys(account, normalizedPassword(typed));
  const signature = sign(keys, "chat.v1 password\0", session.id, publicKey, account);
  await execute(session, { case: "changePassword", value: { account, publicKey, signature } }, "done").catch((error) => {
    if (!(error instanceof OutcomeUnknown)) throw error;
    throw new OutcomeUnknown("The connection was lost for too long, so it is unknown whether the password was changed. Keep both passwords.");
  });
}

/** Sets a new password with the old one, and ends all other logins. */
export async function changePassword(client: Client, account: string, old: string, next: string) {
  await client.checkConnection();
  await withPassword(account, old, (keys) => setPassword(client.session, account, keys, next));
}

/** Sets a new password with the recovery code, which is then used up. Ends all logins. Returns the account's name. */
export async function recover(typedName: string, code: string, password: string) {
  const session = await Session.open();
  try {
    for (const account of await accountsFor(session, typedName)) {
      try {
        await setPassword(session, account, codeKeys(code), password);
        return account;
      } catch (error) {
        if (!isWrongPassword(error)) throw error;
      }
    }
  } finally {
    session.forget();
  }
  throw new Error("The name or the recovery code is wrong, or the code has ended.");
}
