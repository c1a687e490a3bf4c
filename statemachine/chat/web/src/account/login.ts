// Logs in with a password or with this device's key, and creates accounts.

import { execute, isRefused, query } from "../chat/client";
import { Session } from "../net/session";
import { ChatErrorCode } from "../generated/chat/v1/chat_pb";
import { nameForms, normalizedName, normalizedPassword, passwordForms } from "./forms";
import { derivedKeys, type KeyPair, randomKeys, sign } from "./keys";
import type { StoredLogin } from "./stored";

/** The result of a login: a logged-in session, and a way to replace it. */
export interface LoggedIn {
  account: string;
  session: Session;
  /** Opens another session, and logs it in to the same account. */
  again: () => Promise<Session>;
}

const loginText = "chat.v1 login\0";

/** Opens a session for a login. If the login fails, the page stops keeping the session alive. */
async function inNewSession<T>(logIn: (session: Session) => Promise<T>): Promise<T> {
  const session = await Session.open();
  try {
    return await logIn(session);
  } catch (error) {
    session.forget();
    throw error;
  }
}

async function logInWith(account: string, keys: KeyPair, session: Session) {
  const signature = sign(keys, loginText, session.id, account);
  await execute(session, { case: "login", value: { account, signature } }, "loggedIn");
}

export const isWrongPassword = (error: unknown) => isRefused(error, ChatErrorCode.WRONG_PASSWORD);

export const needsInvitation = (error: unknown): boolean => isRefused(error, ChatErrorCode.INVITATION_NEEDED);

/** Returns the names of accounts that the user may mean, the likeliest first. Phones write "Bob" for bob. */
export async function accountsFor(session: Session, typedName: string): Promise<string[]> {
  const forms = nameForms(typedName);
  const pattern = normalizedName(typedName);
  // Without a login, only one literal name can be looked up. An empty pattern would match all names.
  if (!pattern || /[*?]/.test(pattern)) return forms;
  const { accounts } = await query(session, { case: "listAccounts", value: { pattern, pageSize: 2 } }, "accounts");
  const isUnique = accounts.length === 1 && !forms.includes(accounts[0]);
  return isUnique ? [accounts[0], ...forms] : forms;
}

/** Whether an account exists. Needs no login. */
export async function accountExists(account: string) {
  const session = await Session.open();
  session.forget();
  const { accounts } = await query(session, { case: "listAccounts", value: { pattern: account } }, "accounts");
  return accounts.includes(account);
}

/** Logs in with a password. Older clients used other Unicode forms of names and passwords, so this tries all forms. */
export const logIn = (typedName: string, typedPassword: string): Promise<LoggedIn> =>
  inNewSession(async (session) => {
    let failure: unknown;
    for (const account of await accountsFor(session, typedName)) {
      for (const password of passwordForms(typedPassword)) {
        const keys = await derivedKeys(account, password);
        try {
          await logInWith(account, keys, session);
        } catch (error) {
          if (!isWrongPassword(error)) throw error;
          failure ??= error;
          continue;
        }
        const again = () =>
          inNewSession(async (next) => {
            await logInWith(account, keys, next);
            return next;
          });
        return { account, session, again };
      }
    }
    throw failure;
  });

/** Creates an account, with the code of an invitation unless that is empty, and logs in. */
export async function register(typedName: string, typedPassword: string, code: string): Promise<LoggedIn> {
  const [account, password] = [normalizedName(typedName), normalizedPassword(typedPassword)];
  const { public: publicKey } = await derivedKeys(account, password);
  const session = await Session.open();
  try {
    const register = { account, publicKey };
    await execute(session, code ? { case: "registerInvited", value: { register, code } } : { case: "register", value: register }, "registered");
  } finally {
    session.forget();
  }
  return logIn(account, password);
}

/** Registers a key for this device, with which it can log in without the password. */
export async function addDevice({ account, session }: LoggedIn): Promise<StoredLogin> {
  const keys = randomKeys();
  const value = { publicKey: keys.public, name: deviceName() };
  const { loginId } = await execute(session, { case: "addDevice", value }, "deviceAdded");
  return { account, loginId, keys };
}

/** Logs in with this device's key. */
export async function logInAsDevice({ account, loginId, keys }: StoredLogin): Promise<LoggedIn> {
  const again = () =>
    inNewSession(async (session) => {
      const signature = sign(keys, loginText, session.id, account);
      await execute(session, { case: "deviceLogin", value: { account, loginId, signature } }, "loggedIn");
      return session;
    });
  return { account, session: await again(), again };
}

/** Ends the login of a device key. It logs in with the key first, because a restored cluster uses a login's id again. */
export async function endDevice(device: StoredLogin) {
  const { session } = await logInAsDevice(device);
  session.forget();
  await execute(session, { case: "endLogin", value: { loginId: device.loginId } }, "done");
}

/** Name of this browser in the list of logins, such as "Firefox on Linux". */
function deviceName() {
  const agent = navigator.userAgent;
  const find = (...names: [RegExp, string][]) => names.find(([pattern]) => pattern.test(agent))?.[1];
  const browser = find([/Edg/, "Edge"], [/OPR/, "Opera"], [/Firefox|FxiOS/, "Firefox"], [/Chrom|CriOS/, "Chrome"], [/Safari/, "Safari"]);
  const system = find([/Android/, "Android"], [/iPhone|iPad/, "iOS"], [/Windows/, "Windows"], [/Mac/, "macOS"], [/CrOS/, "ChromeOS"], [/Linux/, "Linux"]);
  return [browser ?? "Browser", system].filter(Boolean).join(" on ");
}
