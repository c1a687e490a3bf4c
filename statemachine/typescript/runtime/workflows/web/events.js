// Events and aborts of the DOM standard, for targets that have no parent.

import { setTimeout } from "../timeouts.js";

/** @typedef {((event: Event) => unknown) | {handleEvent(event: Event): unknown}} Listener */

const IS_STOPPED = Symbol("isStopped");

export class Event {
  defaultPrevented = false;
  /** @type {EventTarget | null} */
  target = null;

  /** @param {string} type */
  constructor(type, { cancelable = false } = {}) {
    this.type = String(type);
    this.cancelable = cancelable;
  }

  preventDefault() {
    this.defaultPrevented = this.cancelable;
  }

  stopPropagation() {}

  stopImmediatePropagation() {
    Reflect.set(this, IS_STOPPED, true);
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
    event.target = this;
    for (const known of this.#listeners) {
      const { type, listener, once } = known;
      if (type !== event.type || !this.#listeners.includes(known) || IS_STOPPED in event) continue;
      if (once) this.removeEventListener(type, listener);
      if (typeof listener === "function") listener.call(this, event);
      else listener.handleEvent(event);
    }
    Reflect.deleteProperty(event, IS_STOPPED);
    return !event.defaultPrevented;
  }
}

export class AbortSignal extends EventTarget {
  aborted = false;
  /** @type {unknown} */
  reason;
  /** @type {((event: Event) => void) | null} */
  onabort = null;

  /** @param {unknown} [reason] */
  static abort(reason) {
    const signal = new AbortSignal();
    abort(signal, reason);
    return signal;
  }

  /** @param {number} ms */
  static timeout(ms) {
    const signal = new AbortSignal();
    setTimeout(() => abort(signal, new DOMException("The operation was aborted due to timeout", "TimeoutError")), ms);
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
  const event = Object.assign(new Event("abort"), { target: Object.assign(signal, { aborted: true, reason }) });
  signal.onabort?.(event);
  signal.dispatchEvent(event);
}

export class AbortController {
  signal = new AbortSignal();

  /** @param {unknown} [reason] */
  abort(reason) {
    abort(this.signal, reason);
  }
}
