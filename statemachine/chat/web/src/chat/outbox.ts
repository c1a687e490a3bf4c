// Executes the user's changes in order, each at most once, even if the page is closed or the session ends meanwhile.
// Messages with files are in a lane of their own, so that other changes needn't wait for an upload.
//
// A request's session and sequence number are stored before it is sent. Any tab can repeat it with these, and the cluster
// executes it once. If that session has ended, the outcome is unknown, and only the user may send the change again.
// The same holds for an unnumbered entry that another tab may have sent: see unsent.ts.

import { computed, signal } from "@preact/signals";

import { ChatErrorCode, type Conversation } from "../generated/chat/v1/chat_pb";
import { fromHex, hex, randomName } from "../hex";
import { CallError } from "../net/calls";
import { pause } from "../net/nodes";
import type { Session } from "../net/session";
import { type Change, haveSameSubject, isMoot, isReadMark, type Place, requestOf } from "./change";
import { type Client, execute, explain, isRefused, OutcomeUnknown, Refused } from "./client";
import { collectFiles, contentOf, type LocalFile } from "./local-files";
import type { Store } from "./store";
import { StoredOutbox, watchReleases } from "./unsent";

/** Sizes of the parts in which a file is uploaded. On slow lines they are small, because other calls wait behind them. */
const PART_BYTES = { min: 16 << 10, max: 256 << 10 };
/** If a part takes less time, the next one is larger. */
const PART_MS = 2_000;
/** Delay before another attempt, after a session has ended or no node has responded. */
const RETRY_MS = 500;
/** How often to look for the outboxes of tabs that have crashed, or were closed while this tab was hidden. */
const ADOPT_MS = 30_000;
const NO_RESPONSE = "No response arrived. Please check.";
const FROM_LOST_TAB = "It waited in a tab that has crashed or doesn't respond. Please check.";

/** A change that isn't acknowledged yet. */
export interface Entry {
  key: string;
  change: Change;
  place: Place;
  /** When the user made the change, by `Date.now()`. It orders the entries of different tabs. Release 0.8 didn't store it. */
  addedAt?: number;
  /** The lineage in which the entry's ids are valid. Not set by early versions of the page. */
  lineage?: bigint;
  /** The session that may have executed the change. Not set until the request is sent. */
  session?: string;
  /** The request's number in `session`. Release 0.8 didn't store it. */
  sequence?: bigint;
  /** Id of the newest known message when the request was sent. */
  sentAfter?: bigint;
  /** Id of the change's conversation, once the response has arrived. The entry stays until the feed has the change. */
  executedIn?: bigint;
  /** Why the outbox has stopped trying. */
  error?: string;
  /**
   * Whether the change may have been executed by a request other than the one with `session` and `sequence`.
   * Invariant: such an entry gets no new sequence number, and only the user's `retry` clears the flag.
   */
  isUnknown?: boolean;
}

/** What the outbox needs of the feed. */
interface Follower {
  /** Returns the id of the newest known message, of all conversations. */
  newest(): bigint;
  /** Waits until the page shows all acknowledged changes. Stops the outbox if the login has ended. */
  sync(): Promise<void>;
  /** Waits until the page shows the read mark of `response`, which needs no query. */
  applyMark(response: Conversation): Promise<void>;
}

/** The content of a file can't be read, so its message can't be sent. */
class FileLost extends Error {}
/** Before the request was sent, the entry was removed, an older entry was adopted, or the outbox stopped. */
class Withdrawn extends Error {}

/** Entries with files have a queue of their own, so that an upload doesn't delay the other changes. */
type Lane = "files" | "others";
const laneOf = (entry: Entry): Lane => (fileOf(entry) ? "files" : "others");

/** Merges two outboxes by `addedAt`. Each keeps its own order, even if the clock was set back. */
function merge(adopted: readonly Entry[], own: readonly Entry[]): Entry[] {
  const merged: Entry[] = [];
  let next = 0;
  for (const entry of adopted) {
    while (next < own.length && (own[next].addedAt ?? 0) < (entry.addedAt ?? 0)) merged.push(own[next++]);
    merged.push(entry);
  }
  return [...merged, ...own.slice(next)];
}

export class Outbox {
  readonly entries = signal<readonly Entry[]>([]);
  /** The entries that the page shows. Read marks only change the counts. */
  readonly shown = computed(() => this.entries.value.filter(({ change }) => change.kind !== "readUpTo"));
  /** How much of the current file has been uploaded, in bytes. */
  readonly upload = signal({ key: "", bytes: 0 });
  readonly #isBusy = { files: false, others: false };
  /** The callbacks of `add`, by the entry's key. */
  readonly #callbacks = new Map<string, (conversation: bigint) => void>();
  /** Resolves when the feed is loaded, and the outboxes of closed tabs are adopted. */
  readonly #ready: Promise<unknown>;
  readonly #timer = setInterval(() => void this.#adopt(), ADOPT_MS);
  readonly #stored: StoredOutbox;
  readonly #watching = new AbortController();
  #isStopped = false;

  constructor(
    private readonly client: Client,
    store: Store,
    private readonly feed: Follower,
  ) {
    this.#stored = new StoredOutbox(store);
    this.#ready = Promise.all([feed.sync(), this.#adopt()]);
    watchReleases(() => void this.#adopt("adoptReleased"), this.#watching.signal);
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
    const replaced = rivals.filter(({ error, isUnknown }) => !isUnknown && (error !== undefined || change.kind === "readUpTo"));
    const entry = { key: randomName(), change, place: { id, name, isGroup }, addedAt: Date.now(), lineage: this.client.session.lineage };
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
    if (!this.entries.value.some((entry) => entry.key === key && entry.error !== undefined)) return;
    this.#update(key, { error: undefined, isUnknown: false, place: { id, name, isGroup }, lineage: this.client.session.lineage });
    this.#run();
  }

  /** Stops sending and storing, so that another outbox can take over the stored entries. */
  stop() {
    if (this.#isStopped) return;
    this.#isStopped = true;
    clearInterval(this.#timer);
    this.#watching.abort();
    this.#stored.release();
  }

  /** Whether a stored entry waits for a response. Then the session must stay open, so that another page can repeat the request. */
  needsSession() {
    return this.#stored.load().some(({ session, executedIn }) => session !== undefined && executedIn === undefined);
  }

  async #adopt(method: "adoptOthers" | "adoptReleased" = "adoptOthers") {
    await this.#stored[method]((entries) => {
      if (this.#isStopped) return false;
      // An entry may return to the tab that once had it. With a new key, no attempt from that time can change it.
      const adopted = this.#validated(entries).map((entry) => ({ ...entry, key: randomName() }));
      this.#set(merge(adopted, this.entries.value));
      return true;
    });
    this.#run();
  }

  /** Drops the ids of entries from before a restore, which may now stand for another conversation or message. */
  #validated(entries: readonly Entry[]) {
    return entries.flatMap((entry): Entry[] => {
      const { key, change, place, addedAt, lineage } = entry;
      if (lineage === undefined || lineage === this.client.session.lineage) return [entry];
      if (change.kind === "readUpTo") return [];
      const error = "The chat was restored from a backup before this was confirmed.";
      const isUnknown = entry.isUnknown || entry.session !== undefined;
      return [{ key, addedAt, lineage, error, isUnknown, place: { ...place, id: 0n }, change: change.kind === "post" ? { ...change, replyTo: undefined } : change }];
    });
  }

  #set(entries: readonly Entry[]) {
    // An entry that is no longer stored was adopted by another tab, to which this tab seemed closed. Drop it.
    const stored = new Set(this.#stored.load().map(({ key }) => key));
    this.entries.value = entries.filter(({ key }) => stored.has(key) || !this.#has(key));
    if (!this.#isStopped) this.#stored.save(this.entries.value);
  }

  #has(key: string) {
    return this.entries.value.some((entry) => entry.key === key);
  }

  #update(key: string, fields: Partial<Entry>) {
    this.#set(this.entries.value.map((entry) => (entry.key === key ? { ...entry, ...fields } : entry)));
  }

  #fail({ key, isUnknown }: Entry, error: string, mayBeExecuted = false) {
    this.#update(key, { error, isUnknown: isUnknown || mayBeExecuted, session: undefined, sequence: undefined });
  }

  #run() {
    for (const lane of ["others", "files"] as const) if (!this.#isBusy[lane]) void this.#runLane(lane);
  }

  /** Returns the first entry of a lane that hasn't failed. */
  #next(lane: Lane) {
    return this.entries.value.find((entry) => entry.error === undefined && laneOf(entry) === lane);
  }

  /** Delivers the entries of a lane that haven't failed, one after the other. */
  async #runLane(lane: Lane) {
    this.#isBusy[lane] = true;
    await this.#ready;
    while (!this.#isStopped) {
      const entry = this.#next(lane);
      if (!entry) break;
      try {
        await this.#deliver(entry);
      } catch (error) {
        // If the login has ended, `sync` stops the outbox.
        await Promise.all([this.feed.sync(), pause(RETRY_MS)]);
        const isTransient = error instanceof OutcomeUnknown || error instanceof CallError || isRefused(error, ChatErrorCode.NOT_LOGGED_IN);
        if (isTransient || this.#isStopped) continue;
        if (entry.change.kind === "readUpTo") this.remove(entry.key);
        else this.#fail(entry, explain(error), this.entries.value.some(({ key, session }) => key === entry.key && session !== undefined));
      }
    }
    this.#isBusy[lane] = false;
  }

  /** Makes one attempt. Throws if another attempt must follow. */
  async #deliver(entry: Entry) {
    const { key, change, place, session, sequence, executedIn } = entry;
    if (executedIn !== undefined) return this.#acknowledge(key, executedIn);
    if (session && !sequence) return this.#fail(entry, NO_RESPONSE, true);
    if (entry.isUnknown && !sequence) return this.#fail(entry, FROM_LOST_TAB);
    try {
      const result = await (session && sequence ? this.#repeat(entry, session, sequence) : this.#send(entry));
      if (result?.$typeName === "chat.v1.Sent") return await this.#acknowledge(key, result.conversation);
      const about = result?.$typeName === "chat.v1.Conversation" ? result : undefined;
      await this.#acknowledge(key, about?.id ?? place.id, change.kind === "readUpTo" ? about : undefined);
    } catch (error) {
      if (error instanceof Withdrawn) return;
      if (isRefused(error, ChatErrorCode.NOT_LOGGED_IN)) {
        this.#update(key, { session: undefined, sequence: undefined });
        throw error;
      }
      if (error instanceof Refused && isMoot(change, error.code)) return this.#acknowledge(key, place.id);
      if (error instanceof Refused || error instanceof FileLost || (error instanceof CallError && error.isRejection)) return this.#fail(entry, error.message);
      if (session && error instanceof CallError && !error.isTemporary && !error.isRefusal) return this.#fail(entry, NO_RESPONSE, true);
      throw error;
    }
  }

  /** Repeats a request with the session and the number of its first attempt. */
  async #repeat({ change, place }: Entry, session: string, sequence: bigint) {
    // Otherwise the current session could give the same number to another request.
    if (session === hex(this.client.session.id)) await this.client.renew(this.client.session).catch(asTransient);
    return this.client.repeat(fromHex(session), sequence, ...requestOf(change, place));
  }

  /** Sends a change that no session has executed, or a read mark, which may be executed twice. */
  async #send(entry: Entry) {
    const { key, change, place } = entry;
    const request = requestOf(change, place);
    const isMark = isReadMark(change);
    // Wait until the cluster confirms the session. A change that is made offline then stays certainly unsent, however long that takes.
    if (!isMark) await this.client.confirmSession().catch(asTransient);
    if (this.#next(laneOf(entry))?.key !== key) throw new Withdrawn();
    const { session } = this.client;
    const numbered = (sequence: bigint) => {
      if (!isMark) this.#update(key, { session: hex(session.id), sequence, sentAfter: this.feed.newest() });
      if (this.#isStopped || !this.#has(key)) throw new Withdrawn();
    };
    try {
      if (change.kind === "post" && change.file) await this.#upload(key, change.file, session);
      let result = await execute(session, ...request, numbered);
      while (result?.$typeName === "chat.v1.Marked" && result.more) result = await execute(session, ...request);
      return result;
    } catch (error) {
      // It is unknown whether the session has used the request's number, so no other request may follow in it.
      if (error instanceof CallError && !error.isRejection) await this.client.renew(session).catch(asTransient);
      throw error;
    }
  }

  /** Removes an executed entry once the page shows its change. `marked` is the response if the change is a read mark. */
  async #acknowledge(key: string, conversation: bigint, marked?: Conversation) {
    // Store this at once, because the session's next request lets the cluster delete the outcome.
    this.#update(key, { executedIn: conversation });
    await (marked ? this.feed.applyMark(marked) : this.feed.sync());
    const done = this.#callbacks.get(key);
    this.remove(key);
    if (!this.#isStopped) done?.(conversation);
  }

  /** Uploads a file for the next message of the session. Throws `Withdrawn` if the entry was removed meanwhile. */
  async #upload(key: string, file: LocalFile, session: Session) {
    const content = await (await contentOf(file))?.arrayBuffer().catch(() => undefined);
    if (!content) throw new FileLost(`This browser no longer has ${file.name}. Please choose it again.`);
    for (let offset = 0, bytes = PART_BYTES.min; offset < content.byteLength; ) {
      if (this.#isStopped || !this.#has(key)) throw new Withdrawn();
      this.upload.value = { key, bytes: offset };
      const data = new Uint8Array(content).subarray(offset, offset + bytes);
      const began = Date.now();
      await this.client.executeOnce({ case: "upload", value: { offset: BigInt(offset), data } }, "uploaded", session);
      const isFast = Date.now() - began < PART_MS;
      bytes = isFast ? Math.min(bytes * 2, PART_BYTES.max) : Math.max(bytes / 2, PART_BYTES.min);
      offset += data.length;
    }
    this.upload.value = { key, bytes: content.byteLength };
  }
}

const fileOf = ({ change }: Entry) => (change.kind === "post" ? change.file : undefined);

/** Rethrows the error of a login, so that it isn't mistaken for the outcome of a change. */
function asTransient(): never {
  throw new OutcomeUnknown();
}
