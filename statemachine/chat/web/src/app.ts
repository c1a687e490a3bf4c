// State of the page: whether it shows the login form or the chat of an account, and which conversation is open.

import { effect, signal } from "@preact/signals";

import { routeOf, urlOf } from "./address";
import { addDevice, logIn, type LoggedIn, logInAsDevice, register } from "./account/login";
import { forgetLogin, leaveTab, storedLogin, storeLogin, useInTab } from "./account/stored";
import { setRecoveryCode } from "./account/password";
import { Chat } from "./chat/chat";
import { Refused, Restored } from "./chat/client";
import type { Outgoing } from "./chat/outbox";
import { announceMessage, showUnread, subscribe } from "./notifications";
import type { Conversation, Message } from "./generated/chat/v1/chat_pb";

/** The chat of the logged-in account. Undefined before the login. */
export const chat = signal<Chat>();
/** Whether the page is logging in with a stored login. */
export const isStarting = signal(true);
/** Why the user has to log in again, for the login form. */
export const loginReason = signal("");
/** The offer to create a recovery code, for a new account or one that has just used up its code. Undefined once answered. */
export const recoveryOffer = signal<{ isUsedUp: boolean; create: () => Promise<string> }>();
/** The unsent messages of closed chats, by account. They return to the outbox at the account's next login in this page. */
const unsent = new Map<string, readonly Outgoing[]>();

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
    if (stored) enter(await logInAsDevice(stored));
  } catch (error) {
    if (error instanceof Refused) forgetLogin(stored!.account);
    loginReason.value = error instanceof Refused ? "This browser has been logged out." : String(error);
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
  const device = await addDevice(login);
  storeLogin(device, how.staysLoggedIn);
  // Use the device's key for later sessions, so that the password's key needn't stay in memory.
  enter({ ...login, again: async () => (await logInAsDevice(device)).session });
  const isUsedUp = how.recoveredAccount === login.account;
  if (how.isNew || isUsedUp) recoveryOffer.value = { isUsedUp, create: () => setRecoveryCode(chat.value!.client, login.account, password) };
}

function enter(login: LoggedIn) {
  if (path.value === LOGIN) go("/");
  useInTab(login.account);
  loginReason.value = "";
  const announce = (message: Message, about: Conversation) => void announceMessage(message, about, login.account);
  const ended = (error: unknown) => {
    if (error instanceof Restored) {
      // Ids have another meaning now, also the route's. So begin again, and keep only the unsent messages.
      leave();
      return enter({ ...login, session: error.session });
    }
    // The device key was removed: by another login, a new password, an operator or a restore.
    if (error instanceof Refused) forgetLogin(login.account);
    leave(error instanceof Refused ? "This browser has been logged out." : String(error));
  };
  chat.value = new Chat(login, announce, ended, unsent.get(login.account));
  unsent.delete(login.account);
}

/** Closes the chat, and shows the login form with a reason. */
export function leave(reason = "", to = "/") {
  if (chat.value) unsent.set(chat.value.account, chat.value.outbox.items.value);
  chat.value?.close();
  chat.value = recoveryOffer.value = undefined;
  leaveTab();
  history.replaceState(null, "", urlOf(to));
  path.value = to;
  loginReason.value = reason;
}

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
