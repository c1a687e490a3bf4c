/** A subscription to a topic as an asynchronous iterator. */

import { subscriptionKey } from "./subscriptions.js";

/** Maximum number of events that are buffered for the iterating loop. More of them end the subscription. */
const WAITING_MAX = 10_000;

/** The events of a topic: `for await (const { event, id } of events)`. */
export class Events {
  /** Events that `next` hasn't returned yet. @type {{ event: unknown, id: string }[]} */
  #waiting = [];
  /**
   * Unresolved promises that `next` has returned.
   * @type {{ resolve: (result: any) => void, reject: (error: Error) => void }[]}
   */
  #pendingReads = [];
  /** @type {Error | undefined} */
  #error;
  #ended = false;
  /** @type {import("./subscriptions.js").Subscription | undefined} */
  #subscription;
  #connection;

  /**
   * @param {import("./connection.js").Connection} connection @param {string} topic @param {string} after
   * @param {import("./bytes.js").BytesCodec} [codec]
   */
  constructor(connection, topic, after, codec) {
    this.#connection = connection;
    /** Resolves when a node has confirmed the log position at which the subscription starts. */
    this.begun = new Promise((resolve, reject) => {
      if (after) resolve(undefined);
      this.#subscription = {
        key: subscriptionKey(),
        topic,
        position: after,
        onStart: () => resolve(undefined),
        onData: (/** @type {unknown} */ event, /** @type {string} */ id) =>
          this.#add({ event: codec?.decodeEvent(event) ?? event, id }),
        onError: (/** @type {Error} */ error) => reject(this.#end(error)),
      };
    });
    this.begun.catch(() => {}); // `next` throws the error too.
    connection.add(/** @type {import("./subscriptions.js").Subscription} */ (this.#subscription));
  }

  #add(/** @type {{ event: unknown, id: string }} */ value) {
    const read = this.#pendingReads.shift();
    if (read) read.resolve({ done: false, value });
    else if (this.#waiting.push(value) > WAITING_MAX) {
      void this.return();
      this.#end(new Error(`${WAITING_MAX} events wait for the loop: take them faster, and subscribe again after the last one`));
    }
  }

  /** Ends the iterator, with an error if there is one. `next` still returns the buffered events first. */
  #end(/** @type {Error | undefined} */ error) {
    this.#ended = true;
    this.#error ??= error;
    for (const { resolve, reject } of this.#pendingReads.splice(0)) error ? reject(error) : resolve({ done: true, value: undefined });
    return error;
  }

  async next() {
    const value = this.#waiting.shift();
    if (value) return { done: false, value };
    if (this.#error) throw this.#error;
    if (this.#ended) return { done: true, value: undefined };
    return new Promise((resolve, reject) => this.#pendingReads.push({ resolve, reject }));
  }

  /** Ends the subscription. */
  async return() {
    this.#connection.remove(/** @type {import("./subscriptions.js").Subscription} */ (this.#subscription));
    this.#end(undefined);
    return { done: true, value: undefined };
  }

  [Symbol.asyncIterator]() {
    return this;
  }
}
