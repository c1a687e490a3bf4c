// Events and aborts of the DOM standard, for targets that have no parent.

import { setDeadline } from "../waiting.js";

/** @typedef {((event: Event) => unknown) | {handleEvent(event: Event): unknown}} Listener */

const IS_STOPPED = Symbol("isStopped");

export class Event {
  defaultPrevented = false;
  /** @type {EventTarget | null} */
  target = null;
  /** @type {EventTarget | null} */
  currentTarget = null;
  /** The clock stands still during a call. */
  timeStamp = 0;

  /** @param {string} type */
  constructor(type, { bubbles = false, cancelable = false, composed = false } = {}) {
    this.type = String(type);
    this.bubbles = bubbles;
    this.cancelable = cancelable;
    this.composed = composed;
  }

  preventDefault() {
    this.defaultPrevented = this.cancelable;
  }

  stopPropagation() {}

  stopImmediatePropagation() {
    Reflect.set(this, IS_STOPPED, true);
  }
}

export class CustomEvent extends Event {
  /**
   * @param {string} type
   * @param {{detail?: unknown, cancelable?: boolean}} [options]
   */
  constructor(type, options) {
    super(type, options);
    this.detail = options?.detail ?? null;
  }
}

export class EventTarget {
  /** @type {{type: string, listener: Listener, once?: boolean}[]} */
  #listeners = [];

  /** @type {(type: string, listener: Listener, options?: {once?: boolean, signal?: AbortSignal}) => void} */
  addEventListener(type, listener, options) {
    const isKnown = this.#listeners.some((known) => known.type === type && known.listener === listener);
    if (!listener || isKnown || options?.signal?.aborted) return;
    this.#listeners = [...this.#listeners, { type, listener, once: options?.once }];
    options?.signal?.addEventListener("abort", () => this.removeEventListener(type, listener));
  }

  /** @type {(type: string, listener: Listener) => void} */
  removeEventListener(type, listener) {
    this.#listeners = this.#listeners.filter((known) => known.type !== type || known.listener !== listener);
  }

  /** @param {Event} event */
  dispatchEvent(event) {
    event.target = event.currentTarget = this;
    for (const known of this.#listeners) {
      const { type, listener, once } = known;
      if (type !== event.type || !this.#listeners.includes(known) || IS_STOPPED in event) continue;
      if (once) this.removeEventListener(type, listener);
      if (typeof listener === "function") listener.call(this, event);
      else listener.handleEvent(event);
    }
    Reflect.deleteProperty(event, IS_STOPPED);
    event.currentTarget = null;
    return !event.defaultPrevented;
  }
}

export class AbortSignal extends EventTarget {
  aborted = false;
  /** @type {unknown} */
  reason;
  /** @type {((event: Event) => void) | null} */
  #handler = null;

  get onabort() {
    return this.#handler;
  }

  set onabort(handler) {
    this.#handler = handler;
    this.addEventListener("abort", this.#callHandler);
  }

  /** @param {Event} event */
  #callHandler(event) {
    this.#handler?.(event);
  }

  /** @param {unknown} [reason] */
  static abort(reason) {
    const signal = new AbortSignal();
    abort(signal, reason);
    return signal;
  }

  /** @param {number} ms */
  static timeout(ms) {
    const signal = new AbortSignal();
    setDeadline(() => abort(signal, new DOMException("The operation was aborted due to timeout", "TimeoutError")), ms);
    return signal;
  }

  /** @param {Iterable<AbortSignal>} signals */
  static any(signals) {
    const signal = new AbortSignal();
    for (const other of signals) {
      if (other.aborted) abort(signal, other.reason);
      else other.addEventListener("abort", () => abort(signal, other.reason));
    }
    return signal;
  }

  throwIfAborted() {
    if (this.aborted) throw this.reason;
  }
}

/** @type {(signal: AbortSignal, reason?: unknown) => void} */
function abort(signal, reason = new DOMException("This operation was aborted", "AbortError")) {
  if (signal.aborted) return;
  Object.assign(signal, { aborted: true, reason }).dispatchEvent(new Event("abort"));
}

export class AbortController {
  signal = new AbortSignal();

  /** @param {unknown} [reason] */
  abort(reason) {
    abort(this.signal, reason);
  }
}
