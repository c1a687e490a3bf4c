// Runs the chat's module in Node.js, by docs/reference/guest-abi.md.

import { equal } from "node:assert/strict";
import { readFileSync } from "node:fs";

/** `CHAT_WASM` names another build than the committed module. */
const code = new WebAssembly.Module(readFileSync(process.env.CHAT_WASM ?? "../../../replicator/tools/dev/generated/chat.wasm"));

const HEADER_BYTES = 64;
const INPUT_BYTES = 320 << 10;
const PAGE_BYTES = 64 << 10;

export const Kind = { request: 0, connect: 2, disconnect: 3 };

/** The input of `rsm_apply` or `rsm_query`. */
export interface Input {
  kind: number;
  index: bigint;
  session: Uint8Array;
  timeUs: bigint;
  request: Uint8Array;
}

/** An event for a session, or for a topic's id. */
export interface Push {
  to: Uint8Array;
  payload: Uint8Array;
}

interface Exports {
  memory: WebAssembly.Memory;
  rsm_input(max: number): number;
  rsm_init(address: number, length: number): number;
  rsm_apply(address: number, length: number): bigint;
  rsm_query(address: number, length: number): bigint;
  rsm_describe(): bigint;
  rsm_snapshot(max: number): bigint;
  rsm_restore(address: number, length: number, schema: number, isLast: number): number;
}

export class Module {
  #exports = new WebAssembly.Instance(code).exports as unknown as Exports;
  #input = this.#exports.rsm_input(HEADER_BYTES + INPUT_BYTES);

  /** `config` is the application's configuration: `key=value` lines. */
  constructor(private readonly config: string) {
    const length = this.#memory().write(config, this.#input);
    equal(this.#exports.rsm_init(this.#input, length), 0);
  }

  call(name: "rsm_apply" | "rsm_query", { kind, index, session, timeUs, request }: Input) {
    const input = this.#memory().subarray(this.#input);
    input.fill(0, 0, HEADER_BYTES);
    input.writeUInt32LE(HEADER_BYTES, 0);
    input.writeUInt32LE(kind, 4);
    input.writeBigUInt64LE(index, 8);
    input.set(session, 16);
    input.writeBigInt64LE(timeUs, 32);
    if (name === "rsm_apply") input.writeBigUInt64LE(index, 48); // The seed, from which topics are derived.
    input.set(request, HEADER_BYTES);
    const output = this.#region(this.#exports[name](this.#input, HEADER_BYTES + request.length));
    const result = { response: new Uint8Array() as Uint8Array, pushes: [] as Push[] };
    for (let offset = 0; offset < output.length; ) {
      const [tag, length] = [output.readUInt32LE(offset), output.readUInt32LE(offset + 4)];
      const payload = output.subarray(offset + 24, offset + 24 + length);
      if (tag === 0) result.response = payload;
      if (tag === 1) result.pushes.push({ to: output.subarray(offset + 8, offset + 24), payload });
      offset += 24 + Math.ceil(length / 8) * 8;
    }
    return result;
  }

  /** Returns an instance with a copy of the memory, as from a backup. */
  copy() {
    const [copy, memory] = [new Module(this.config), this.#memory()];
    copy.#exports.memory.grow((memory.length - copy.#memory().length) / PAGE_BYTES);
    memory.copy(copy.#memory());
    return copy;
  }

  /** Returns a new instance with the logical state, as after a swap. */
  swap() {
    const next = new Module(this.config);
    const schema = Number(/schema=(\d+)/.exec(String(this.#region(this.#exports.rsm_describe())))![1]);
    for (;;) {
      const chunk = this.#region(this.#exports.rsm_snapshot(INPUT_BYTES));
      next.#memory().set(chunk, next.#input);
      equal(next.#exports.rsm_restore(next.#input, chunk.length, schema, Number(chunk.length === 0)), 0);
      if (chunk.length === 0) return next;
    }
  }

  #memory() {
    return Buffer.from(this.#exports.memory.buffer);
  }

  /** Copies the region `(address << 32) | length`. */
  #region(region: bigint) {
    const [address, length] = [Number(region >> 32n), Number(region & 0xffff_ffffn)];
    return Buffer.from(this.#memory().subarray(address, address + length));
  }
}
