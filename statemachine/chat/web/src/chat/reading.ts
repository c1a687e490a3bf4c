// Decides which messages the user has seen. No other code moves a read mark, except the buttons that mark as read.
//
// A message is seen if all of this holds at one time:
// - It is in the viewport, nothing covers the viewport, and the window has the focus.
// - The user has done something since the message arrived. Otherwise nobody may be at the screen.
// - All earlier messages are read, because a read mark covers them too.

import { computed, effect, signal, untracked } from "@preact/signals";

import type { Conversation } from "../generated/chat/v1/chat_pb";
import type { Chat } from "./chat";
import type { Action } from "./client";
import type { Timeline } from "./timeline";

/** Events that show that somebody is at the screen. */
const SIGNS = ["pointermove", "pointerdown", "click", "keydown", "input", "wheel", "focus"];
/** How long read marks are collected before they enter the outbox. Limits the requests in a busy group. */
const REPORT_MS = 2_000;

/** The part of a conversation that is scrolled into view. */
export interface Viewport {
  timeline: Timeline;
  /** Ids of the first and the last message. */
  first: bigint;
  last: bigint;
  /** Whether a dialog or a panel lies over the messages. */
  isCovered: boolean;
  hasFocus: boolean;
}

export class Reading {
  /** The read marks that aren't in the outbox yet, by conversation. */
  readonly #collected = signal<ReadonlyMap<bigint, bigint>>(new Map());
  /** The read marks that the module hasn't confirmed yet, by conversation. */
  readonly pendingMarks = computed(() => {
    const marks = new Map(this.#collected.value);
    for (const { place, change } of this.chat.outbox.entries.value) {
      if (change.kind === "readUpTo" && change.messageId > (marks.get(place.id) ?? 0n)) marks.set(place.id, change.messageId);
    }
    return marks;
  });
  /** The conversations when the user last did something. Messages after their `last` have arrived since. */
  #attended: readonly Conversation[] = [];
  #measure: () => Viewport | undefined = () => undefined;
  #timer: ReturnType<typeof setTimeout> | undefined;
  readonly #listening = new AbortController();

  constructor(private readonly chat: Chat) {
    const { signal } = this.#listening;
    // A field must handle its `input` first. Otherwise a read mark renders the page, which resets the field to its old text.
    // Only the window's own `focus` counts, which needs no capture. The page itself focuses its fields.
    for (const sign of SIGNS) addEventListener(sign, () => this.#noteUser(), { signal, capture: sign !== "input" && sign !== "focus", passive: true });
    // Opening the page counts too. A reload doesn't, because a node's notice of an outage reloads itself.
    const [navigation] = performance.getEntriesByType("navigation") as PerformanceNavigationTiming[];
    if (navigation?.type === "reload") return;
    signal.onabort = effect(() => void (chat.isReady.value && untracked(() => this.#noteUser())));
  }

  /** Call this whenever the viewport may have changed. `measure` returns the current one, also when it is called later. */
  look(measure: () => Viewport | undefined) {
    this.#measure = measure;
    this.#decide();
  }

  /** Returns one request with all read marks that the module hasn't confirmed, if there are any. */
  pendingRequest(): Action | undefined {
    const conversations = Array.from(this.pendingMarks.value, ([conversation, messageId]) => ({ conversation, messageId }));
    return conversations.length > 0 ? { case: "readMany", value: { conversations } } : undefined;
  }

  /** Call this before the outbox stops, so that it stores the last read marks for the next page. */
  stop() {
    this.#listening.abort();
    clearTimeout(this.#timer);
    this.#report();
  }

  #noteUser() {
    if (this.chat.conversations.value === this.#attended) return;
    this.#attended = this.chat.conversations.value;
    this.#decide();
  }

  #decide() {
    const viewport = this.#measure();
    const about = viewport && this.chat.conversation(viewport.timeline.conversation);
    if (!about) return;
    const { timeline, first, last, isCovered, hasFocus } = viewport;
    timeline.hasSkipped.value = about.unread > 0 && timeline.hasUnreadBetween(about.readUpTo, first);
    if (about.unread === 0 || timeline.hasSkipped.value || isCovered || !hasFocus) return;
    const attendedUpTo = this.#attended.find(({ id }) => id === about.id)?.last?.id ?? 0n;
    const seen = timeline.messages.value.findLast(({ id }) => id <= last && id <= attendedUpTo);
    if (!seen || seen.id <= about.readUpTo) return;
    this.#collected.value = new Map(this.#collected.value).set(about.id, seen.id);
    this.#timer ??= setTimeout(() => this.#report(), REPORT_MS);
  }

  #report() {
    for (const [id, messageId] of this.#collected.value) this.chat.outbox.add({ id, name: "" }, { kind: "readUpTo", messageId });
    [this.#collected.value, this.#timer] = [new Map(), undefined];
  }
}
