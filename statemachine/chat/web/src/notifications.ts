// Notifications of the browser about new messages, and the number of unread messages in the page's title.

import { BASE, routeOf, urlOf } from "./address";
import { go } from "./app";
import type { Chat } from "./chat/chat";
import { isMentioned } from "./chat/mentions";
import { summary } from "./chat/notices";
import type { AccountDetails, Conversation, Message } from "./generated/chat/v1/chat_pb";

/**
 * The service worker. It shows notifications, also on phones, where pages can't, and while the page is closed. And it
 * opens the page at another node if this one is dead.
 */
const worker = navigator.serviceWorker?.register(`${BASE}worker.js`).catch(() => undefined);
navigator.serviceWorker?.addEventListener("message", ({ data }) => {
  if (data?.notificationClicked) go(routeOf(new URL(data.notificationClicked)));
});

/** Whether notifications are possible. Browsers need a page that was loaded over https: or from this machine. */
export const canNotify = () => "Notification" in globalThis && isSecureContext;

export const isAllowed = () => canNotify() && Notification.permission === "granted";

/** Asks the browser's push service for notifications while the page is closed, if the servers can send them. */
export async function subscribe(chat: Chat, { webPushKey, webPushEndpoint }: AccountDetails) {
  // Without "Stay logged in", the next user of this browser must not get the account's messages.
  if (!chat.store.isPersistent || !isAllowed() || webPushKey.length === 0 || !(await worker)) return;
  const { pushManager } = await navigator.serviceWorker.ready;
  if (!pushManager) return;
  let subscription = await pushManager.getSubscription();
  if (subscription && String(new Uint8Array(subscription.options.applicationServerKey!)) !== String(webPushKey)) {
    await subscription.unsubscribe(); // It belongs to another server that had this address.
    subscription = null;
  }
  const applicationServerKey = webPushKey as Uint8Array<ArrayBuffer>;
  subscription ??= await pushManager.subscribe({ userVisibleOnly: true, applicationServerKey });
  if (subscription.endpoint === webPushEndpoint) return;
  const key = (name: PushEncryptionKeyName) => new Uint8Array(subscription.getKey(name)!);
  const value = { endpoint: subscription.endpoint, publicKey: key("p256dh"), authSecret: key("auth") };
  await chat.client.execute({ case: "setWebPush", value }, "done");
  await chat.loadDetails();
}

/** Within this time, a conversation notifies only once, and of each mention. */
const QUIET_MS = 1_000;
let last = { where: 0n, time: 0 };

/** Notifies of a new message. Muted conversations notify only of mentions. */
export async function announceMessage(message: Message, { id: where, name, isGroup, isMuted }: Conversation, account: string) {
  const { from, id } = message;
  const isMention = isMentioned(account, message);
  if (!isAllowed() || document.hasFocus() || (isMuted && !isMention)) return;
  if (last.where === where && Date.now() - last.time < QUIET_MS && !isMention) return;
  last = { where, time: Date.now() };
  const title = isGroup ? `${from} ${isMention ? "mentions you in" : "in"} ${name}` : from;
  // The tag prevents that several tabs show a notification for the same message.
  const options = { body: summary(message, account), tag: String(id), data: { url: urlOf(`/c/${where}`) } };
  try {
    const registration = await worker;
    if (registration?.active) return await registration.showNotification(title, options);
    const shown = new Notification(title, options);
    shown.onclick = () => {
      focus();
      go(`/c/${where}`);
      shown.close();
    };
  } catch {
    // The browser shows no notifications. The page shows the message all the same.
  }
}

export function showUnread(unread: number) {
  document.title = unread > 0 ? `(${unread}) Chat` : "Chat";
}
