// Tracks who is online and who is typing. These notices aren't stored, and a lost one does no harm.

import { signal } from "@preact/signals";

import { Presence, type PresenceNotice, type TypingNotice } from "../generated/chat/v1/chat_pb";
import type { Action, Client } from "./client";

/** Maximum number of accounts in one announcement. */
const NAMES_MAX = 100;
/** How often contacts are asked whether they are still online. */
const ASK_MS = 120_000;
/** Timeout for the answer of a contact. Without one, the contact counts as offline. */
const ANSWER_MS = 3_000;
/** Minimum interval between two typing notices. */
const TYPING_EVERY_MS = 3_000;
/** How long a received typing notice is shown. */
const TYPING_FOR_MS = 6_000;

/** Names of the contacts that are online. */
export const here = signal<ReadonlySet<string>>(new Set());
/** Names of the accounts that are typing, by conversation. */
export const typing = signal<ReadonlyMap<bigint, readonly string[]>>(new Map());

export class Contacts {
  /** When each contact has last sent a notice. */
  #lastSeen = new Map<string, number>();
  /** Timers that end the display of typing notices. */
  #typing = new Map<string, ReturnType<typeof setTimeout>>();
  /** The last typing notice that this page has sent. */
  #lastTyping = { conversation: 0n, time: 0 };
  #timer = setInterval(() => this.ask(), ASK_MS);

  constructor(
    private readonly client: Client,
    /** Returns the names of all contacts. */
    private readonly names: () => string[],
  ) {}

  /** Tells contacts that this account is online, and asks whether they are. */
  ask(names = this.names().slice(0, NAMES_MAX)) {
    const asked = Date.now();
    this.#announce(names, true);
    setTimeout(() => {
      for (const name of names) if ((this.#lastSeen.get(name) ?? 0) < asked) this.#setOnline(name, false);
    }, ANSWER_MS);
  }

  takePresence({ account, presence, asks }: PresenceNotice) {
    if (presence === Presence.HERE) {
      this.#lastSeen.set(account, Date.now());
      this.#setOnline(account, true);
      if (asks) this.#announce([account], false);
    } else {
      // The account may still be online on another device, which answers then.
      this.ask([account]);
    }
  }

  takeTyping(conversation: bigint, { from }: TypingNotice) {
    this.#lastSeen.set(from, Date.now());
    this.#setOnline(from, true);
    const key = `${conversation} ${from}`;
    clearTimeout(this.#typing.get(key));
    this.#typing.set(key, setTimeout(() => this.stopTyping(conversation, from), TYPING_FOR_MS));
    this.#setTyping(conversation, from, true);
  }

  /** Ends the display of a typing notice, because the message has arrived, or after a timeout. */
  stopTyping(conversation: bigint, name: string) {
    const key = `${conversation} ${name}`;
    if (!this.#typing.has(key)) return;
    clearTimeout(this.#typing.get(key));
    this.#typing.delete(key);
    this.#setTyping(conversation, name, false);
  }

  /** Notifies a conversation that this account is typing, at most every few seconds. */
  type(conversation: bigint) {
    if (this.#lastTyping.conversation === conversation && Date.now() - this.#lastTyping.time < TYPING_EVERY_MS) return;
    this.#lastTyping = { conversation, time: Date.now() };
    this.client.notify({ case: "typingIn", value: { conversation } });
  }

  leave(keepsSession: boolean, lastRequest?: Action) {
    clearInterval(this.#timer);
    this.client.leave({ case: "announce", value: { presence: Presence.GONE, to: this.names().slice(0, NAMES_MAX), asks: false } }, keepsSession, lastRequest);
  }

  #announce(to: string[], asks: boolean) {
    if (to.length > 0) this.client.notify({ case: "announce", value: { presence: Presence.HERE, to, asks } });
  }

  #setOnline(name: string, isHere: boolean) {
    if (here.value.has(name) === isHere) return;
    const next = new Set(here.value);
    if (isHere) next.add(name);
    else next.delete(name);
    here.value = next;
  }

  #setTyping(conversation: bigint, name: string, isTyping: boolean) {
    const others = (typing.value.get(conversation) ?? []).filter((other) => other !== name);
    typing.value = new Map(typing.value).set(conversation, isTyping ? [...others, name] : others);
  }
}
