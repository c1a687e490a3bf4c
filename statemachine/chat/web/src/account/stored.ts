// Stores the logins of this browser. Each has its own device key, which the account's owner can revoke.

import { fromHex, hex } from "../hex";
import { type KeyPair, keyPair } from "./keys";

/** What this browser needs to log in without a password. */
export interface StoredLogin {
  account: string;
  loginId: bigint;
  keys: KeyPair;
}

const KEY = "chat.logins";
/** Key in the session storage for the account of this tab. Each tab can have another one. */
const TAB_KEY = "chat.account";

type Entry = { account: string; loginId: string; secret: string };

const entries = (storage: Storage): Entry[] => JSON.parse(storage.getItem(KEY) ?? "[]");

const allEntries = () => [...entries(sessionStorage), ...entries(localStorage)];

/** The accounts that this tab can log in to without a password. */
export const storedAccounts = () => [...new Set(allEntries().map(({ account }) => account))];

/** Whether this tab's login to an account outlasts the tab. */
export const isPersistent = (account: string) => !entries(sessionStorage).some((entry) => entry.account === account);

/** Returns the login to an account, by default this tab's. If the tab has no account yet, returns the last login that was stored. */
export function storedLogin(account = sessionStorage.getItem(TAB_KEY)): StoredLogin | undefined {
  const entry = allEntries().find((entry) => account === null || entry.account === account);
  if (!entry) return undefined;
  return { account: entry.account, loginId: BigInt(entry.loginId), keys: keyPair(fromHex(entry.secret)) };
}

/** Stores a login in this browser, or only until this tab is closed. */
export function storeLogin({ account, loginId, keys }: StoredLogin, staysLoggedIn: boolean) {
  forgetLogin(account);
  const storage = staysLoggedIn ? localStorage : sessionStorage;
  const entry = { account, loginId: String(loginId), secret: hex(keys.secret) };
  storage.setItem(KEY, JSON.stringify([entry, ...entries(storage)]));
}

/** Removes the stored logins to an account. With `loginId`, removes only that one: another tab may have replaced it. */
export function forgetLogin(account: string, loginId?: bigint) {
  for (const storage of [localStorage, sessionStorage]) {
    const others = entries(storage).filter((entry) => entry.account !== account || (loginId !== undefined && entry.loginId !== String(loginId)));
    storage.setItem(KEY, JSON.stringify(others));
  }
}

/** Selects the account of this tab. */
export const useInTab = (account: string) => sessionStorage.setItem(TAB_KEY, account);
export const leaveTab = () => sessionStorage.removeItem(TAB_KEY);
