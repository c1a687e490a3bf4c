// Sends messages in order, each exactly once, even if the page is closed or the session ends meanwhile. Messages with
// files are in a queue of their own, so that texts needn't wait for an upload.
//
// Within a session, a request is repeated with the same number. If the session has ended, it is unknown whether the
// message was stored. So the page closes the old session, which can't execute anything afterwards, and searches the
// history for the message before it sends it again.

import { signal } from "@preact/signals";

import { fromHex, hex, randomName } from "../hex";
import { closeSession, type Session } from "../net/session";
import { ChatErrorCode, type Quote } from "../generated/chat/v1/chat_pb";
import { type Client, isRefused, OutcomeUnknown } from "./client";
import { storeUnsent, takeUnsent } from "./unsent";

/** Sizes of the parts in which a file is uploaded. On slow lines they are small, because other calls wait behind them. */
const PART_BYTES = { min: 16 << 10, max: 256 << 10 };
/** If a part takes less time, the next one is larger. */
const PART_MS = 2_000;

/** The message to which another one replies. */
export type Quoted = Pick<Quote, "messageId" | "from" | "text">;

/** A message that isn't acknowledged yet. */
export interface Outgoing {
  key: string;
  /** The lineage in which the ids of this message are valid. Not set by earlier versions of the page. */
  lineage?: bigint;
  /** Id of the conversation. 0 if this is the first message to `to`. */
  conversation: bigint;
  to: string;
  text: string;
  replyTo?: Quoted;
  file?: File;
  /** Id of the newest message in the conversation when this one was last sent. */
  sentAfter?: bigint;
  /** The session in which it was last sent. Not set if it certainly wasn't executed. */
  session?: string;
  /** Why it was refused. Not set while the page tries to send it. */
  error?: string;
  time: number;
}

export class Outbox {
  readonly items = signal<readonly Outgoing[]>([]);
  /** How much of the current file has been uploaded, in bytes. */
  readonly upload = signal({ key: "", bytes: 0 });
  #isSending = { texts: false, files: false };
  /** Id of the last message that this page has sent. */
  #lastSent = 0n;
  #isStopped = false;

  constructor(
    private readonly client: Client,
    private readonly account: string,
    private readonly newestIn: (conversation: bigint) => bigint,
    /** Waits until the conversations show the acknowledged messages. */
    private readonly acknowledged: () => Promise<void>,
    inherited: readonly Outgoing[] = [],
  ) {
    void takeUnsent(account).then((items) => {
      this.#set([...[...items, ...inherited].map((item) => this.#adopt(item)), ...this.items.value]);
      this.#send();
    });
  }

  add(item: Pick<Outgoing, "conversation" | "to" | "text" | "replyTo" | "file">) {
    this.#set([...this.items.value, { ...item, lineage: this.client.session.lineage, key: randomName(), time: Date.now() }]);
    this.#send();
  }

  /** Removes a message. If its file is being uploaded, that ends. */
  remove(key: string) {
    this.#set(this.items.value.filter((item) => item.key !== key));
  }

  /** Sends a refused message again, to the conversation in which the user sees it. */
  retry(key: string, conversation: bigint) {
    this.#change(key, { error: undefined, conversation, lineage: this.client.session.lineage });
    this.#send();
  }

  /** Stops sending and storing, so that another outbox can take over the messages. */
  stop() {
    this.#isStopped = true;
  }

  /** Drops the ids of a message from before a restore, which may now stand for another conversation or message. */
  #adopt(item: Outgoing): Outgoing {
    if (item.lineage === undefined || item.lineage === this.client.session.lineage) return item;
    const error = "The chat was restored from a backup before this message was confirmed.";
    return { ...item, error, conversation: 0n, replyTo: undefined, sentAfter: undefined, session: undefined };
  }

  #set(items: readonly Outgoing[]) {
    this.items.value = items;
    if (!this.#isStopped) storeUnsent(this.account, items);
  }

  #change(key: string, change: Partial<Outgoing>) {
    this.#set(this.items.value.map((item) => (item.key === key ? { ...item, ...change } : item)));
  }

  #send() {
    void this.#sendAll("texts");
    void this.#sendAll("files");
  }

  /** Sends all messages of a kind without an error, one after the other. */
  async #sendAll(kind: "texts" | "files") {
    if (this.#isSending[kind]) return;
    this.#isSending[kind] = true;
    for (;;) {
      const item = this.items.value.find(({ error, file }) => error === undefined && Boolean(file) === (kind === "files"));
      if (!item || this.#isStopped) break;
      try {
        await this.#sendOne(item);
      } catch (error) {
        const why = error instanceof Error ? error.message : String(error);
        this.#change(item.key, { error: why, session: undefined }); // The message certainly wasn't stored.
      }
    }
    this.#isSending[kind] = false;
  }

  async #sendOne(item: Outgoing) {
    const sent = item.session && (await this.#findSent(item, item.session));
    if (sent) return this.#acknowledge(item, sent);
    const { session } = this.client;
    // The conversation may not show the last message yet. If that one is equal, a search must not find it instead.
    const newest = this.newestIn(item.conversation);
    const sentAfter = newest > this.#lastSent ? newest : this.#lastSent;
    this.#change(item.key, { session: hex(session.id), sentAfter });
    try {
      const { conversation, to, text, replyTo, file } = item;
      if (file && !(await this.#upload(item.key, file, session))) return;
      const described = file && { name: file.name, mediaType: file.type };
      const post = { conversation, to: conversation ? "" : to, text, replyTo: replyTo?.messageId, file: described };
      const { messageId } = await this.client.executeOnce({ case: "post", value: post }, "sent", session);
      await this.#acknowledge(item, messageId);
    } catch (error) {
      if (!isRefused(error, ChatErrorCode.NOT_LOGGED_IN) && !(error instanceof OutcomeUnknown)) throw error;
      await this.client.renew(session); // The next attempt searches for the message first.
    }
  }

  async #acknowledge(item: Outgoing, messageId: bigint) {
    if (messageId > this.#lastSent) this.#lastSent = messageId;
    await this.acknowledged();
    this.remove(item.key);
  }

  /** Uploads a file for the next message of the session. Returns false if the message was removed meanwhile. */
  async #upload(key: string, file: File, session: Session) {
    for (let offset = 0, bytes = PART_BYTES.min; offset < file.size; ) {
      this.upload.value = { key, bytes: offset };
      const data = new Uint8Array(await file.slice(offset, offset + bytes).arrayBuffer());
      const began = Date.now();
      await this.client.executeOnce({ case: "upload", value: { offset: BigInt(offset), data } }, "uploaded", session);
      if (!this.items.value.some((item) => item.key === key)) return false;
      const isFast = Date.now() - began < PART_MS;
      bytes = isFast ? Math.min(bytes * 2, PART_BYTES.max) : Math.max(bytes / 2, PART_BYTES.min);
      offset += data.length;
    }
    this.upload.value = { key, bytes: file.size };
    return true;
  }

  /** Closes an earlier session, and searches the history for a message that it may have sent. Returns its id. */
  async #findSent(item: Outgoing, session: string): Promise<bigint | undefined> {
    await closeSession(fromHex(session));
    let { conversation, sentAfter: afterId = 0n } = item;
    if (!conversation) {
      const { conversations } = await this.client.query({ case: "listConversations", value: {} }, "conversations");
      conversation = conversations.find(({ name, isGroup }) => !isGroup && name === item.to)?.id ?? 0n;
      if (!conversation) return undefined;
    }
    for (;;) {
      const value = { conversation, afterId, pageSize: 1_000 };
      const { messages, more, nextId } = await this.client.query({ case: "listHistory", value }, "messages");
      const found = messages.find(
        ({ from, text, file }) => from === this.account && text === item.text && file?.name === item.file?.name,
      );
      if (found) return found.id;
      if (!more) return undefined;
      afterId = nextId;
    }
  }
}
