// Subscribes to the events of a session and of topics. If the stream breaks, continues at another node after the last
// event, so that each event arrives exactly once.

import { signal } from "@preact/signals";

import type { Cursor } from "../generated/replicator/v1/client_pb";
import { CallError, nodeAt } from "./calls";
import { nodeForStream, pause } from "./nodes";
import type { Session } from "./session";

const DELAY_MIN_MS = 50;
const DELAY_MAX_MS = 2_000;

/** Whether a stream is open, so that events arrive. */
export const isLive = signal(false);

export interface Listener {
  /** Called with the payload of each event. */
  take(payload: Uint8Array): void;
  /** Called when the subscription starts, and when it starts again because events were lost. Load the state then. */
  begun(): void;
  /** Called when the session has ended. */
  ended(error: CallError): void;
}

export class Events {
  #topics = "";
  #cursor: Cursor | undefined;
  #abort = new AbortController();
  #isStopped = false;

  constructor(
    private readonly session: Session,
    private readonly listener: Listener,
  ) {
    void this.#run();
  }

  /** Subscribes to these topics in addition to the session. Replaces the earlier topics. */
  listenTo(topics: string[]) {
    const sorted = JSON.stringify([...topics].sort());
    if (sorted === this.#topics) return;
    this.#topics = sorted;
    this.#abort.abort("topics");
  }

  stop() {
    this.#isStopped = true;
    this.#abort.abort("stopped");
    isLive.value = false;
  }

  async #run() {
    let delay = DELAY_MIN_MS;
    let failed: string | undefined;
    while (!this.#isStopped) {
      const address = nodeForStream(failed);
      const before = this.#cursor;
      this.#abort = new AbortController();
      try {
        await this.#readStream(address);
      } catch (error) {
        if (this.#abort.signal.reason === "topics" || this.#isStopped) continue;
        const failure = CallError.of(error);
        if (failure.endsSession) {
          this.stop();
          this.listener.ended(failure);
          return;
        }
        if (failure.reason === "CURSOR_EXPIRED") {
          this.#cursor = undefined;
          continue;
        }
      }
      isLive.value = false;
      failed = address;
      if (this.#cursor !== before) delay = DELAY_MIN_MS;
      await pause(delay * (0.5 + Math.random()));
      delay = Math.min(delay * 2, DELAY_MAX_MS);
    }
  }

  async #readStream(address: string) {
    const topics: string[] = this.#topics ? JSON.parse(this.#topics) : [];
    const request = { sessionId: this.session.id, topics, after: this.#cursor };
    for await (const { item } of nodeAt(address).subscribe(request, { signal: this.#abort.signal })) {
      const isFirst = this.#cursor === undefined;
      if (item.case === "progress") this.#cursor = item.value;
      if (item.case === "push") this.#cursor = item.value.cursor;
      if (this.#cursor) this.session.saw(this.#cursor.logIndex);
      if (isFirst) this.listener.begun();
      isLive.value = true;
      if (item.case === "push" || item.case === "ephemeral") this.listener.take(item.value.payload);
    }
  }
}
