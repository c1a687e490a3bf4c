// Keeps the scroll position in a conversation while messages are added and removed above and below.

import { signal } from "@preact/signals";

import { pause } from "../net/nodes";
import type { Reading, Viewport } from "../chat/reading";
import type { Timeline } from "../chat/timeline";

/** Distance to the first or last loaded message, in pixels, at which more messages are loaded. */
const NEAR = 900;
/** Maximum distance to the end, in pixels, that counts as the end. */
const AT_END = 40;
/** How much of a message must be visible, in pixels, so that it counts as read. */
const READ = 24;
/** Within this time, the newest messages scroll by at most one window, so that people can read them. */
const READABLE_MS = 1_000;
/** How long to wait after loading messages has failed. */
const RETRY_MS = 1_000;
/** How often to check whether a panel or a dialog still covers the messages. */
const COVERED_POLL_MS = 250;

export class Scroller {
  /** Whether the newest messages aren't visible. */
  readonly isAway = signal(false);
  /** The first visible message, and its distance to the top of the window. */
  #anchor: { element: Element; top: number } | undefined;
  /** The first message of others that has arrived within `READABLE_MS`. */
  #recent = { id: 0n, time: 0 };
  /** The newest message. */
  #newest = 0n;
  #isLoading = false;
  #coveredTimer: ReturnType<typeof setTimeout> | undefined;
  readonly #sizes = new ResizeObserver(() => this.settle());

  constructor(
    private readonly box: HTMLElement,
    private readonly timeline: Timeline,
    /** Name of the reader. */
    private readonly account: string,
    private readonly reading: Reading,
  ) {
    box.addEventListener("scroll", this.#scrolled, { passive: true });
    addEventListener("focus", this.#scrolled);
    // The height of a picture is unknown until it is loaded. `load` events don't bubble.
    box.addEventListener("load", () => this.settle(), true);
    this.#sizes.observe(box);
  }

  stop() {
    this.timeline.isFollowing = true;
    this.#sizes.disconnect();
    clearTimeout(this.#coveredTimer);
    this.box.removeEventListener("scroll", this.#scrolled);
    removeEventListener("focus", this.#scrolled);
  }

  toEnd() {
    this.timeline.isFollowing = true;
    this.#recent = { id: 0n, time: 0 };
    this.#newest = 0n;
    this.settle();
  }

  /** Restores the scroll position after the content or the size has changed. */
  settle() {
    const { box, timeline } = this;
    if (!timeline.isReady.value) return;
    if (timeline.isOpening || timeline.isFollowing) {
      box.scrollTop = box.scrollHeight;
      this.#updateRecent();
      const isUnread = timeline.isOpening || !document.hasFocus() || this.#isCovered();
      this.#keepVisible(isUnread ? box.querySelector(".unread-line") : document.getElementById(`m${this.#recent.id}`));
      timeline.isOpening = false;
    } else if (this.#anchor?.element.isConnected) {
      box.scrollTop += this.#anchor.element.getBoundingClientRect().top - this.#anchor.top;
    }
    this.#scrolled();
  }

  #updateRecent() {
    const { messages } = this.timeline;
    if (Date.now() - this.#recent.time > READABLE_MS) {
      const id = this.#newest && messages.value.find(({ id, from }) => id > this.#newest && from !== this.account)?.id;
      this.#recent = { id: id || 0n, time: id ? Date.now() : 0 };
    }
    this.#newest = messages.value.at(-1)?.id ?? 0n;
  }

  /** Scrolls up to a part of the conversation, if it is above the window. */
  #keepVisible(part: Element | null) {
    const { top } = this.box.getBoundingClientRect();
    if (part) this.box.scrollTop -= Math.max(0, top - part.getBoundingClientRect().top);
  }

  #scrolled = () => {
    const { box, timeline } = this;
    if (!timeline.isReady.value) return;
    const below = box.scrollHeight - box.scrollTop - box.clientHeight;
    timeline.isFollowing = below < AT_END && !timeline.hasNewer.value;
    this.isAway.value = !timeline.isFollowing && below > box.clientHeight / 2;
    const first = this.#messageAt(box.getBoundingClientRect().top);
    this.#anchor = first && { element: first, top: first.getBoundingClientRect().top };
    timeline.firstVisible = idOf(first);
    clearTimeout(this.#coveredTimer);
    if (this.#isCovered()) this.#coveredTimer = setTimeout(this.#scrolled, COVERED_POLL_MS);
    this.reading.look(this.#measure);
    void this.#loadMore(below);
  };

  #measure = (): Viewport | undefined => {
    const { box, timeline } = this;
    if (!box.isConnected || !timeline.isReady.value || timeline.isOpening) return undefined;
    const { top, bottom } = box.getBoundingClientRect();
    // Messages in the outbox have no id. They are below all others, so the window then ends with the last rendered id.
    const last = idOf(this.#messageAt(bottom - READ)) || idOf([...box.querySelectorAll(".message:not(.pending)")].at(-1));
    const first = idOf(this.#messageAt(top)) || last + 1n;
    return { timeline, first, last, isCovered: this.#isCovered(), hasFocus: document.hasFocus() && !document.hidden };
  };

  /** Whether a dialog is open, or another element, such as a panel, lies over the middle of the messages. */
  #isCovered(): boolean {
    if (!this.box.isConnected) return false;
    // The dialog of an enlarged picture is inside `box`.
    if (document.querySelector("dialog[open]")) return true;
    const { left, top, width, height } = this.box.getBoundingClientRect();
    const front = document.elementFromPoint(left + width / 2, top + height / 2);
    return front !== null && !this.box.contains(front);
  }

  /** Loads more messages if the first or last loaded one is near, and repeats that until neither is. */
  async #loadMore(below: number) {
    const { box, timeline } = this;
    const isNearTop = box.scrollTop < NEAR && timeline.hasOlder.value;
    if (this.#isLoading || (!isNearTop && (below >= NEAR || !timeline.hasNewer.value))) return;
    this.#isLoading = true;
    await (isNearTop ? timeline.loadOlder() : timeline.loadNewer()).catch(() => pause(RETRY_MS));
    this.#isLoading = false;
    if (box.isConnected) this.#scrolled();
  }

  /** Finds the message at a height of the window, or the next one below it, by binary search. */
  #messageAt(height: number): Element | undefined {
    const messages = this.box.getElementsByClassName("message");
    let [low, high] = [0, messages.length - 1];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (messages[middle].getBoundingClientRect().bottom > height) high = middle;
      else low = middle + 1;
    }
    return messages[low];
  }
}

/** Returns the id of a message. 0 if it isn't acknowledged yet. */
const idOf = (message: Element | undefined) => BigInt(message?.id.slice(1) || 0);
