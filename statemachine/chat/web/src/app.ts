// State of the page: whether it shows the login form or the chat of an account, and which conversation is open.

import { effect, signal } from "@preact/signals";

import { routeOf, urlOf } from "./address";
import { accountExists, addDevice, endDevice, isWrongPassword, logIn, type LoggedIn, logInAsDevice, register } from "./account/login";
import { forgetLogin, isPersistent, leaveTab, type StoredLogin, storedLogin, storeLogin, useInTab } from "./account/stored";
import { AccountDeleted, Chat } from "./chat/chat";
import { explain, Refused, Restored } from "./chat/client";
import { collectFiles, hasStorageFailed } from "./chat/local-files";
import { eraseStore, Store } from "./chat/store";
import { pause } from "./net/nodes";
import { announceMessage, showUnread, subscribe } from "./notifications";
import type { Conversation, Message } from "./generated/chat/v1/chat_pb";

/** How long logging out waits for the servers. Without a response, only this browser forgets the login. */
const LOGOUT_MS = 3_000;
const DELETED = "This account has been deleted.";

/** The chat of the logged-in account. Undefined before the login. */
export const chat = signal<Chat>();
/** Whether the page is logging in with a stored login. */
export const isStarting = signal(true);
/** Why the user has to log in again, for the login form. */
export const loginReason = signal("");
/** The offer to create a recovery code, for a new account or one that has just used up its code. Undefined once answered. */
export const recoveryOffer = signal<{ isUsedUp: boolean; password: string }>();
/** The recovery code that this page has created last, until the user has written it down or it becomes invalid. */
export const recoveryCode = signal("");
/** The outcome of an action whose form was closed before the action ended. */
export const lateOutcome = signal<{ text: string; isError: boolean }>();

/** The route: `/` for the list, `/c/ID` or `/c/ID/MESSAGE` for a conversation, `/to/NAME` for one without messages. */
export const path = signal(routeOf(location));
history.replaceState(history.state, "", urlOf(path.value));
addEventListener("popstate", () => (path.value = routeOf(location)));

/** Route of the login form. It is shown there even if this browser has a stored login. */
export const LOGIN = "/login";

export function go(to: string) {
  if (to === path.value) return;
  // Let the browser's Back button return from any conversation to the list, and not to earlier conversations.
  if (path.value === "/") history.pushState({ isAboveList: true }, "", urlOf(to));
  else if (to === "/" && history.state?.isAboveList) history.back();
  else history.replaceState(history.state, "", urlOf(to));
  path.value = to;
}

/** Logs in with the stored login, if there is one. */
export async function start() {
  isStarting.value = true;
  const stored = storedLogin();
  try {
    const login = stored && (await logInAsDevice(stored));
    // Another tab may have logged out while this one was waiting for a server.
    if (login && storedLogin(login.account)) enter(login, stored);
    else if (login) await endDevice(stored).finally(() => login.session.forget());
  } catch (error) {
    loginReason.value = endLogin(stored!, error);
  }
  isStarting.value = false;
}

interface LoginOptions {
  /** Whether to create the account first. */
  isNew: boolean;
  /** The code of an invitation for the new account, or empty. */
  invitation: string;
  staysLoggedIn: boolean;
  /** The account whose recovery code the login form has used up, if any. */
  recoveredAccount?: string;
}

/** Logs in with a password. */
export async function enterWith(name: string, password: string, how: LoginOptions) {
  const login = await (how.isNew ? register(name, password, how.invitation) : logIn(name, password));
  if (how.isNew) eraseStore(login.account); // It belonged to a deleted account of this name.
  const [replaced, device] = [storedLogin(login.account), await addDevice(login)];
  storeLogin(device, how.staysLoggedIn);
  // Use the device's key for later sessions, so that the password's key needn't stay in memory.
  enter({ ...login, again: async () => (await logInAsDevice(device)).session }, device);
  // Nobody has the replaced key any more. Its login may have ended already, and else it expires.
  if (replaced) endDevice(replaced).catch(() => {});
  const isUsedUp = how.recoveredAccount === login.account;
  if (how.isNew || isUsedUp) recoveryOffer.value = { isUsedUp, password };
}

function enter(login: LoggedIn, device: StoredLogin) {
  if (path.value === LOGIN) go("/");
  useInTab(login.account);
  loginReason.value = "";
  const announce = (message: Message, about: Conversation) => void announceMessage(message, about, login.account);
  const ended = (error: unknown) => {
    leave();
    // After a restore, ids have another meaning, also the route's. So begin again.
    if (error instanceof Restored) enter({ ...login, session: error.session }, device);
    else loginReason.value = endLogin(device, error);
  };
  chat.value = new Chat(login, new Store(login.account, isPersistent(login.account)), announce, ended);
}

/** Removes what is useless after a login has failed with `error`. Returns the reason for the login form. */
function endLogin({ account, loginId }: StoredLogin, error: unknown) {
  if (error instanceof AccountDeleted) return forgetAccount(account), DELETED;
  if (!(error instanceof Refused)) return explain(error);
  // The device key was removed: by another login, a new password, an operator or a restore. Then the drafts and the
  // outbox wait for the next login. Or it was removed with the account, which the refusal doesn't tell.
  forgetLogin(account, loginId);
  const eraseUnless = (exists: boolean) => {
    if (exists || chat.value?.account === account) return;
    forgetAccount(account);
    loginReason.value &&= DELETED;
  };
  accountExists(account).then(eraseUnless, () => {});
  return "This browser has been logged out.";
}

function forgetAccount(account: string) {
  forgetLogin(account);
  eraseStore(account);
}

/** Tells the other tabs the account of a logout. During an outage, no server would tell them. */
const logouts = new BroadcastChannel("chat.logouts");
logouts.onmessage = ({ data: account }) => (chat.value?.account === account ? void logOutTab(chat.value!) : forgetAccount(account));

/** Logs all tabs of this browser out of an account, and deletes its drafts and its outboxes. */
export async function logOut(open: Chat) {
  logouts.postMessage(open.account);
  await logOutTab(open);
}

async function logOutTab(open: Chat) {
  open.outbox.stop();
  forgetAccount(open.account);
  // If the device key is refused, the login has ended already, for example by another tab.
  const hasEnded = await Promise.race([open.logOut().then(() => true, isWrongPassword), pause(LOGOUT_MS)]);
  eraseStore(open.account); // The user may have typed meanwhile.
  leave(hasEnded ? "" : "This browser has forgotten the login, but no server has confirmed that it ended. You can end it in the settings of another device.");
}

/** Deletes the account. With `withMessages`, also deletes all messages that it has sent. */
export async function deleteAccount(open: Chat, withMessages: boolean) {
  await open.client.checkConnection();
  await open.client.executeOnce({ case: withMessages ? "eraseAccount" : "deleteAccount", value: {} }, "accountDeleted");
  if (chat.value === open) leave(DELETED);
  forgetAccount(open.account);
}

/** Closes the chat, and shows the login form with a reason. */
export function leave(reason = "", to = "/") {
  chat.value?.close();
  chat.value = recoveryOffer.value = lateOutcome.value = undefined;
  recoveryCode.value = "";
  leaveTab();
  history.replaceState(null, "", urlOf(to));
  path.value = to;
  loginReason.value = reason;
}

void collectFiles();
// Ask before the tab is closed with changes that no other tab could send.
addEventListener("beforeunload", (event) => {
  const open = chat.value;
  if (open?.outbox.shown.value.length && (!open.store.isPersistent || hasStorageFailed.value)) event.preventDefault();
});
addEventListener("pagehide", () => chat.value?.close());
// The browser has restored this page from its back/forward cache, but the session was closed with the page.
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
effect(() => showUnread(chat.value?.unread.value ?? 0));
effect(() => {
  const { value: now } = chat;
  const details = now?.details.value;
  // Some browsers have no push service, and some people block it. Then notifications need an open page.
  if (details) subscribe(now!, details).catch(() => {});
});
