// Subscribes to the events of a session and of topics. If the stream breaks, subscribes again at another node. Each
// stream begins at the present, so events can be lost.

import { signal } from "@preact/signals";

import { CallError, nodeAt } from "./calls";
import { nodeForStream, pause } from "./nodes";
import type { Session } from "./session";

const DELAY_MIN_MS = 50;
const DELAY_MAX_MS = 2_000;

/** Whether a stream is open, so that events arrive. */
export const isLive = signal(false);

export interface Listener {
  /** Called with the payload of each event. The session's later queries include the event's log entry. */
  take(payload: Uint8Array): void;
  /** Called if events may have been lost: when a stream begins, and when the session has ended. */
  missed(): void;
}

export class Events {
  #topics: string[] = [];
  #abort = new AbortController();
  #delayMs = DELAY_MIN_MS;
  #isStopped = false;

  constructor(
    private session: Session,
    private readonly listener: Listener,
  ) {
    void this.#run();
  }

  /** Replaces the session and the topics of the subscription. */
  listenTo(session: Session, topics: string[]) {
    if (session === this.session && String(topics.sort()) === String(this.#topics)) return;
    [this.session, this.#topics] = [session, topics.sort()];
    this.#abort.abort();
  }

  stop() {
    this.#isStopped = true;
    this.#abort.abort();
    isLive.value = false;
  }

  async #run() {
    let failed: string | undefined;
    while (!this.#isStopped) {
      const address = nodeForStream(failed);
      this.#abort = new AbortController();
      const failure = await this.#readStream(address).catch(CallError.of);
      if (this.#abort.signal.aborted) continue;
      if (failure?.endsSession) this.listener.missed();
      isLive.value = false;
      failed = address;
      await pause(this.#delayMs * (0.5 + Math.random()));
      this.#delayMs = Math.min(this.#delayMs * 2, DELAY_MAX_MS);
    }
  }

  async #readStream(address: string): Promise<undefined> {
    const { session } = this;
    let isFirst = true;
    for await (const { item } of nodeAt(address).subscribe({ sessionId: session.id, topics: this.#topics }, { signal: this.#abort.signal })) {
      if (item.case === "progress") session.saw(item.value.logIndex);
      if (item.case === "push") session.saw(item.value.cursor!.logIndex);
      if (isFirst) this.listener.missed();
      [isFirst, isLive.value, this.#delayMs] = [false, true, DELAY_MIN_MS];
      if (item.case === "push" || item.case === "ephemeral") this.listener.take(item.value.payload);
    }
  }
}
