// Executes the user's changes in order, each exactly once, even if the page is closed or the session ends meanwhile.
// Messages with files are in a lane of their own, so that other changes needn't wait for an upload.
//
// Within a session, a request is repeated with the same number. If the session has ended, it is unknown whether the
// request was executed. Then `findEarlierAttempt` finds that out, before the request is repeated in another session.

import { computed, signal } from "@preact/signals";

import { ChatErrorCode } from "../generated/chat/v1/chat_pb";
import { hex, randomName } from "../hex";
import { CallError } from "../net/calls";
import { pause } from "../net/nodes";
import type { Session } from "../net/session";
import { type Change, haveSameSubject, isMoot, type Place, requestOf } from "./change";
import { type Client, explain, isRefused, OutcomeUnknown, Refused } from "./client";
import { collectFiles, contentOf, type LocalFile } from "./local-files";
import type { Store } from "./store";
import { findEarlierAttempt } from "./trace";
import { adoptOutboxes, holdOutbox, loadOutbox, saveOutbox } from "./unsent";

/** Sizes of the parts in which a file is uploaded. On slow lines they are small, because other calls wait behind them. */
const PART_BYTES = { min: 16 << 10, max: 256 << 10 };
/** If a part takes less time, the next one is larger. */
const PART_MS = 2_000;
/** Delay before another attempt, after a session has ended or no node has responded. */
const RETRY_MS = 500;
/** How often to look for the outboxes of tabs that were closed. */
const ADOPT_MS = 30_000;

/** A change that isn't acknowledged yet. */
export interface Entry {
  key: string;
  change: Change;
  place: Place;
  /** The lineage in which the entry's ids are valid. Not set by early versions of the page. */
  lineage?: bigint;
  /** The session that may have executed the change. Not set if the change certainly wasn't executed. */
  session?: string;
  /** Id of the newest known message when the change was last sent. */
  sentAfter?: bigint;
  /** The highest known log index at that time. */
  logIndex?: bigint;
  /** Why the outbox has stopped trying. If `session` is set too, the outcome is unknown. */
  error?: string;
  /** Whether the search for the earlier attempt was inconclusive. Then `retry` skips it. */
  isDoubtful?: boolean;
}

/** What the outbox needs of the feed. */
interface Follower {
  /** Returns the id of the newest known message, of all conversations. */
  newest(): bigint;
  /** Waits until the page shows all acknowledged changes. Stops the outbox if the login has ended. */
  sync(): Promise<void>;
}

/** The content of a file can't be read, so its message can't be sent. */
class FileLost extends Error {}

export class Outbox {
  readonly entries = signal<readonly Entry[]>([]);
  /** The entries that the page shows. Read marks only change the counts. */
  readonly shown = computed(() => this.entries.value.filter(({ change }) => change.kind !== "readUpTo"));
  /** How much of the current file has been uploaded, in bytes. */
  readonly upload = signal({ key: "", bytes: 0 });
  readonly #isBusy = { files: false, others: false };
  /** The callbacks of `add`, by the entry's key. */
  readonly #callbacks = new Map<string, (conversation: bigint) => void>();
  /** Resolves when the feed is loaded, and the entries of closed tabs precede this tab's. */
  readonly #ready: Promise<unknown>;
  readonly #timer = setInterval(() => void this.#adopt(), ADOPT_MS);
  readonly #releaseLock: () => void;
  /** Id of the last message that this page has sent. */
  #lastSent = 0n;
  #isStopped = false;

  constructor(
    private readonly client: Client,
    private readonly store: Store,
    private readonly feed: Follower,
  ) {
    this.#releaseLock = holdOutbox(store);
    this.entries.value = this.#validated(loadOutbox(store));
    this.#ready = Promise.all([feed.sync(), this.#adopt()]);
    this.#run();
  }

  /**
   * Queues a change, unless it repeats a pending one. Calls `done` with the conversation's id when the page shows the
   * change, unless the page was reloaded meanwhile.
   */
  add({ id, name, isGroup }: Place, change: Change, done?: (conversation: bigint) => void) {
    const rivals = this.entries.value.filter((entry) => entry.place.id === id && haveSameSubject(entry.change, change));
    const last = rivals.findLast(({ error }) => error === undefined);
    if (last && String(Object.values(last.change)) === String(Object.values(change))) return;
    // The change replaces a refused one, and a read mark replaces one that still waits.
    const replaced = rivals.filter(({ error, session }) => session === undefined && (error !== undefined || change.kind === "readUpTo"));
    const entry = { key: randomName(), change, place: { id, name, isGroup }, lineage: this.client.session.lineage };
    if (done) this.#callbacks.set(entry.key, done);
    this.#set([...this.entries.value.filter((other) => !replaced.includes(other)), entry]);
    this.#run();
  }

  /** Whether a change of this kind is pending in a conversation. */
  isPending({ id }: Place, kind: Change["kind"]) {
    return this.entries.value.some(({ place, change, error }) => place.id === id && change.kind === kind && error === undefined);
  }

  /** Removes an entry. If its file is being uploaded, that ends. */
  remove(key: string) {
    const hasFile = this.entries.value.some((entry) => entry.key === key && fileOf(entry));
    this.#callbacks.delete(key);
    this.#set(this.entries.value.filter((entry) => entry.key !== key));
    if (hasFile) void collectFiles();
  }

  /** Whether `retry` is possible. A restore invalidates the ids in a change, but a new message needs none. */
  canRetry({ change: { kind }, lineage }: Entry) {
    return kind === "post" || kind === "createGroup" || lineage === this.client.session.lineage;
  }

  /** Sends a failed change again, to the conversation in which the user sees it. */
  retry(key: string, { id, name, isGroup }: Place) {
    const { isDoubtful, session } = this.entries.value.find((entry) => entry.key === key) ?? {};
    this.#update(key, { error: undefined, isDoubtful: false, session: isDoubtful ? undefined : session, place: { id, name, isGroup }, lineage: this.client.session.lineage });
    this.#run();
  }

  /** Stops sending and storing, so that another outbox can take over the stored entries. */
  stop() {
    this.#isStopped = true;
    clearInterval(this.#timer);
    this.#releaseLock();
  }

  async #adopt() {
    await adoptOutboxes(this.store, (entries) => {
      if (!this.#isStopped) this.#set([...this.#validated(entries), ...this.entries.value]);
      return !this.#isStopped;
    });
    this.#run();
  }

  /** Drops the ids of entries from before a restore, which may now stand for another conversation or message. */
  #validated(entries: readonly Entry[]) {
    return entries.flatMap((entry): Entry[] => {
      const { key, change, place, lineage } = entry;
      if (lineage === undefined || lineage === this.client.session.lineage) return [entry];
      if (change.kind === "readUpTo") return [];
      const error = "The chat was restored from a backup before this was confirmed.";
      return [{ key, lineage, error, place: { ...place, id: 0n }, change: change.kind === "post" ? { ...change, replyTo: undefined } : change }];
    });
  }

  #set(entries: readonly Entry[]) {
    // An entry that is no longer stored was adopted by another tab, to which this tab seemed closed. Drop it.
    const stored = new Set(loadOutbox(this.store).map(({ key }) => key));
    this.entries.value = entries.filter(({ key }) => stored.has(key) || !this.#has(key));
    if (!this.#isStopped) saveOutbox(this.store, this.entries.value);
  }

  #has(key: string) {
    return this.entries.value.some((entry) => entry.key === key);
  }

  #update(key: string, fields: Partial<Entry>) {
    this.#set(this.entries.value.map((entry) => (entry.key === key ? { ...entry, ...fields } : entry)));
  }

  #run() {
    for (const lane of ["others", "files"] as const) if (!this.#isBusy[lane]) void this.#runLane(lane);
  }

  /** Delivers the entries of a lane that haven't failed, one after the other. */
  async #runLane(lane: "files" | "others") {
    this.#isBusy[lane] = true;
    await this.#ready;
    while (!this.#isStopped) {
      const entry = this.entries.value.find((entry) => entry.error === undefined && Boolean(fileOf(entry)) === (lane === "files"));
      if (!entry) break;
      try {
        await this.#deliver(entry);
      } catch (error) {
        // The outcome is unknown, so the entry keeps its `session`. If the login has ended, `sync` stops the outbox.
        await Promise.all([this.feed.sync(), pause(RETRY_MS)]);
        const isTransient = error instanceof OutcomeUnknown || error instanceof CallError || isRefused(error, ChatErrorCode.NOT_LOGGED_IN);
        if (isTransient || this.#isStopped) continue;
        if (entry.change.kind === "readUpTo") this.remove(entry.key);
        else this.#update(entry.key, { error: explain(error) });
      }
    }
    this.#isBusy[lane] = false;
  }

  /** Makes one attempt. Throws if its outcome is unknown. */
  async #deliver(entry: Entry) {
    const { key, change, place } = entry;
    const { trace, isDoubtful } = await findEarlierAttempt(this.client, this.store.account, entry);
    if (trace) return this.#acknowledge(key, trace.conversation, trace.id);
    if (isDoubtful) return this.#update(key, { isDoubtful, error: "No response arrived, and it may have been changed or deleted since. Please check." });
    if (this.#isStopped) return;
    const { session } = this.client;
    // The feed may not have the last message yet. If that message is equal, a search must not find it instead.
    const newest = this.feed.newest();
    this.#update(key, { session: hex(session.id), logIndex: session.seen, sentAfter: newest > this.#lastSent ? newest : this.#lastSent });
    if (!this.#has(key)) return;
    try {
      const file = fileOf(entry);
      if (file && !(await this.#upload(key, file, session))) return;
      const execute = () => this.client.executeOnce(...requestOf(change, place), session);
      let result = await execute();
      while (result?.$typeName === "chat.v1.Marked" && result.more) result = await execute();
      if (result?.$typeName === "chat.v1.Sent") return await this.#acknowledge(key, result.conversation, result.messageId);
      await this.#acknowledge(key, result?.$typeName === "chat.v1.Conversation" ? result.id : place.id);
    } catch (error) {
      if (error instanceof Refused && error.code !== ChatErrorCode.NOT_LOGGED_IN) {
        if (isMoot(change, error.code)) return this.#acknowledge(key, place.id);
        // An earlier attempt may have left no trace: the feed omits groups that the account has left, and a full chat
        // stores no notices.
        const isDoubtful = entry.session !== undefined && (error.code === ChatErrorCode.NO_SUCH_CONVERSATION || change.kind === "removeMember");
        this.#update(key, { error: error.message, isDoubtful, session: isDoubtful ? entry.session : undefined });
      } else if (error instanceof FileLost || (error instanceof CallError && error.isRejection)) {
        this.#update(key, { error: error.message, session: undefined });
      } else throw error;
    }
  }

  async #acknowledge(key: string, conversation: bigint, messageId = 0n) {
    if (messageId > this.#lastSent) this.#lastSent = messageId;
    await this.feed.sync();
    const done = this.#callbacks.get(key);
    this.remove(key);
    if (!this.#isStopped) done?.(conversation);
  }

  /** Uploads a file for the next message of the session. Returns false if the entry was removed meanwhile. */
  async #upload(key: string, file: LocalFile, session: Session) {
    const content = await (await contentOf(file))?.arrayBuffer().catch(() => undefined);
    if (!content) throw new FileLost(`This browser no longer has ${file.name}. Please choose it again.`);
    for (let offset = 0, bytes = PART_BYTES.min; offset < content.byteLength; ) {
      this.upload.value = { key, bytes: offset };
      const data = new Uint8Array(content).subarray(offset, offset + bytes);
      const began = Date.now();
      await this.client.executeOnce({ case: "upload", value: { offset: BigInt(offset), data } }, "uploaded", session);
      if (this.#isStopped || !this.#has(key)) return false;
      const isFast = Date.now() - began < PART_MS;
      bytes = isFast ? Math.min(bytes * 2, PART_BYTES.max) : Math.max(bytes / 2, PART_BYTES.min);
      offset += data.length;
    }
    this.upload.value = { key, bytes: content.byteLength };
    return true;
  }
}

const fileOf = ({ change }: Entry) => (change.kind === "post" ? change.file : undefined);
