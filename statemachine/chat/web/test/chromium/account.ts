// An account that a test controls without a page.

import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";

import { derivedKeys, type KeyPair, randomKeys, sign } from "../../src/account/keys";
import type { Action, Result } from "../../src/chat/client";
import { ChatQuerySchema, ChatRequestSchema, ChatResponseSchema } from "../../src/generated/chat/v1/chat_pb";
import { Consistency } from "../../src/generated/replicator/v1/client_pb";
import { hex } from "../../src/hex";
import { nodeAt } from "../../src/net/calls";
import { NODE } from "./line";

export const PASSWORD = "a password";
const node = nodeAt(NODE);
/** Deriving a key takes long, so accounts whose password no test needs share this one. */
const sharedKeys = randomKeys();

/** Returns a name that no other test has. Its letters don't look like each other, or the chat would refuse it. */
export const uniqueName = (name: string) => `${name}.${[...crypto.getRandomValues(new Uint8Array(6))].map((byte) => "abdefghkpstx"[byte % 12]).join("")}`;

function valueOf<Case extends Result["case"]>(response: Uint8Array, expected?: Case) {
  const { result } = fromBinary(ChatResponseSchema, response);
  if (result.case === "error" || (expected && result.case !== expected)) throw new Error(result.case === "error" ? result.value.message : result.case);
  return result.value as Extract<Result, { case: Case }>["value"];
}

export class Account {
  #sequence = 0n;

  private constructor(
    readonly name: string,
    private readonly sessionId: Uint8Array,
    private readonly keys: KeyPair,
  ) {}

  /** Registers an account with a unique name that begins with `name`, and logs in. */
  static async create(name: string, { hasPassword = false } = {}) {
    name = uniqueName(name);
    const account = await Account.#open(name, hasPassword ? await derivedKeys(name, PASSWORD) : sharedKeys);
    await account.register();
    return account;
  }

  static async #open(name: string, keys: KeyPair) {
    return new Account(name, (await node.openSession({ ttlMs: 600_000n })).sessionId, keys);
  }

  async register() {
    await this.execute({ case: "register", value: { account: this.name, publicKey: this.keys.public } });
    await this.#logIn();
  }

  /** Registers a device key in a session of its own. Returns what the page stores for it. */
  async addDevice() {
    const [other, keys] = [await Account.#open(this.name, this.keys), randomKeys()];
    await other.#logIn();
    const { loginId } = await other.execute({ case: "addDevice", value: { publicKey: keys.public, name: "A phone" } }, "deviceAdded");
    return { account: this.name, loginId: String(loginId), secret: hex(keys.secret) };
  }

  async execute<Case extends Result["case"]>(action: Action, expected?: Case) {
    const request = toBinary(ChatRequestSchema, create(ChatRequestSchema, { action }));
    const sequence = ++this.#sequence;
    return valueOf((await node.execute({ sessionId: this.sessionId, sequence, ackedBelow: sequence, request })).response, expected);
  }

  async query<Case extends Result["case"]>(action: MessageInitShape<typeof ChatQuerySchema>["action"], expected: Case) {
    const request = toBinary(ChatQuerySchema, create(ChatQuerySchema, { action }));
    return valueOf((await node.query({ sessionId: this.sessionId, consistency: Consistency.LINEARIZABLE, request })).response, expected);
  }

  async createGroup(name: string, ...members: Account[]) {
    return (await this.execute({ case: "createGroup", value: { name, members: members.map(({ name }) => name) } }, "conversation")).id;
  }

  /** Sends a message to a conversation, or to an account. Returns the message's id. */
  async post(to: bigint | Account, text: string, { file, replyTo }: { file?: Upload; replyTo?: bigint } = {}) {
    if (file) await this.execute({ case: "upload", value: { data: file.buffer } });
    const target = typeof to === "bigint" ? { conversation: to } : { to: to.name };
    const value = { ...target, text, replyTo, file: file && { name: file.name, mediaType: file.mimeType } };
    return (await this.execute({ case: "post", value }, "sent")).messageId;
  }

  /** Returns the newest messages of a conversation, without notices. */
  async history(conversation: bigint) {
    return (await this.query({ case: "listHistory", value: { conversation } }, "messages")).messages.filter(({ notice }) => !notice);
  }

  #logIn() {
    return this.execute({ case: "login", value: { account: this.name, signature: sign(this.keys, "chat.v1 login\0", this.sessionId, this.name) } });
  }
}

/** A file, as Playwright takes it. */
export interface Upload {
  name: string;
  mimeType: string;
  buffer: Buffer;
}

export const PICTURE: Upload = {
  name: "dot.png",
  mimeType: "image/png",
  buffer: Buffer.from("iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg==", "base64"),
};
export const DOCUMENT: Upload = { name: "the_minutes_of_the_general_meeting_in_january_final_2.txt", mimeType: "text/plain", buffer: Buffer.from("Minutes") };
