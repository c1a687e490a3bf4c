// A simulated cluster for the page: the real module behind an unreliable network, on a virtual clock. It replaces only
// the gRPC client, so the page's sessions, failover and subscriptions are real.

import { createHash } from "node:crypto";

import { Consistency } from "../src/generated/replicator/v1/client_pb";
import { hex } from "../src/hex";
import { CallError, nodeAt } from "../src/net/calls";
import { currentNode } from "../src/net/nodes";
import { type Input, Kind, Module, type Push } from "./module";

/** Replaces the global timers, the clock and `Math.random`, so that a seed determines a run. */
export function simulate(seed: number) {
  const timers = new Map<number, { due: number; run: () => void; everyMs?: number }>();
  let [now, lastId, state] = [1_800_000_000_000, 0, Math.imul(seed, 0x9e3779b9) | 1];
  // Browsers convert a delay to 32 bits, so a very negative delay can become a long one.
  const start = (run: () => void, ms: number, everyMs?: number) => (timers.set(++lastId, { due: now + Math.max(0, ms | 0), run, everyMs }), lastId);
  const clear = (id: number) => timers.delete(id);
  Object.assign(globalThis, {
    setTimeout: (run: () => void, ms: number) => start(run, ms),
    setInterval: (run: () => void, ms: number) => start(run, ms, ms),
    clearTimeout: clear,
    clearInterval: clear,
  });
  Date.now = () => Math.floor(now);
  Math.random = () => {
    // xorshift32
    state ^= state << 13;
    state ^= state >>> 17;
    state ^= state << 5;
    return (state >>> 0) / 2 ** 32;
  };
  /** Runs the timers of the next `ms`, and after each one all promises that are ready. */
  return async (ms: number) => {
    for (const end = now + ms; ; ) {
      // fake-indexeddb works in immediates. Finish them all, so that no virtual time passes during a transaction.
      do await new Promise(setImmediate);
      while (process.getActiveResourcesInfo().includes("Immediate"));
      const [id, timer] = [...timers].reduce((a, b) => (b[1].due < a[1].due ? b : a), [0, { due: end, run: () => {} }]);
      now = timer.due;
      if (id === 0) return;
      if (timer.everyMs) timer.due += timer.everyMs;
      else timers.delete(id);
      timer.run();
    }
  };
}

export const chance = (probability: number) => Math.random() < probability;
export const pick = <T>(items: readonly T[]): T | undefined => items[Math.floor(Math.random() * items.length)];
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

interface Stream {
  /** Ids of the session and the topics, in hexadecimal digits. */
  recipients: string[];
  items: { case: string; value: object }[];
  wake: () => void;
}

export class Cluster {
  lineage = 1n;
  /** Whether the page can't reach the cluster, as while a laptop sleeps. */
  isCutOff = false;
  /** Whether the page's node is alone. It then answers only queries that aren't linearizable. */
  lacksMajority = false;
  /** Probability that an event is lost. */
  lossRate = 0;
  /** Returns how long to delay an event, in milliseconds. Later events can overtake it. */
  eventDelayMs?: () => number;
  /** Returns the payload that replaces the module's in an event. */
  rewriteEvent?: (payload: Uint8Array) => Uint8Array;
  /** Returns a response that replaces the module's for a query of the page. */
  intercept?: (request: Uint8Array) => Uint8Array | undefined;
  /** Called before the module executes a request of the page. */
  beforeRequest?: (request: Uint8Array) => void;
  #index = 1n;
  #leader: Module;
  /** A replica that applies an entry only if a query's `minLogIndex` demands it. */
  #follower: { module: Module; index: bigint; backlog: Input[] };
  /** The open sessions, with their stored responses. */
  #sessions = new Map<string, Map<bigint, object>>();
  #opened = 0;
  #streams = new Set<Stream>();

  /** `config` is the application's configuration: `key=value` lines. */
  constructor(config: string) {
    this.#leader = new Module(config);
    this.#follower = { module: new Module(config), index: this.#index, backlog: [] };
    type Request = { sessionId: Uint8Array; request: Uint8Array; sequence: bigint; minLogIndex: bigint; consistency: Consistency; topics: string[] };
    const remote = (handle: (request: Request) => object) => async (request: Request) => {
      await this.#travel();
      const response = handle(request);
      await this.#travel();
      return response;
    };
    Object.assign(nodeAt(currentNode()), {
      openSession: remote(() => ({ sessionId: this.open(), lineage: this.lineage, logIndex: this.#index, nodeAddresses: [] })),
      closeSession: remote(({ sessionId }) => (this.expire(sessionId), {})),
      keepAlive: remote(() => ({ nodeAddresses: [] })),
      execute: remote(({ sessionId, sequence, request }) => {
        if (this.lacksMajority) throw new CallError("", "no majority");
        const responses = this.#session(sessionId);
        if (!responses.has(sequence)) {
          this.beforeRequest?.(request);
          responses.set(sequence, { response: this.execute(sessionId, request), logIndex: this.#index });
        }
        return responses.get(sequence)!;
      }),
      query: remote(({ sessionId, request, minLogIndex, consistency }) => {
        if (this.lacksMajority && consistency === Consistency.LINEARIZABLE) throw new CallError("", "no majority");
        this.#session(sessionId);
        const response = this.intercept?.(request);
        if (response) return { response, logIndex: minLogIndex };
        if (chance(0.5) || consistency === Consistency.LINEARIZABLE) return { response: this.query(sessionId, request), logIndex: this.#index };
        const { module, index } = this.#catchUp(minLogIndex);
        return { response: module.call("rsm_query", { ...this.#input(Kind.request, sessionId, request), index }).response, logIndex: index };
      }),
      subscribe: ({ sessionId, topics }: Request, { signal }: { signal: AbortSignal }) => this.#subscribe(sessionId, topics, signal),
    });
  }

  /** Index of the last log entry. */
  get index(): bigint {
    return this.#index;
  }

  open() {
    // The module detects a restore by the first four bytes of a session's id.
    const session = new Uint8Array(Uint32Array.of(Number(this.lineage), ++this.#opened, 0, 0).buffer);
    this.#sessions.set(hex(session), new Map());
    this.#append(Kind.connect, session);
    return session;
  }

  expire(session: Uint8Array) {
    if (this.#sessions.delete(hex(session))) this.#append(Kind.disconnect, session);
  }

  execute(session: Uint8Array, request: Uint8Array) {
    return this.#append(Kind.request, session, request);
  }

  /** Queries the present state. */
  query(session: Uint8Array, request: Uint8Array) {
    return this.#leader.call("rsm_query", this.#input(Kind.request, session, request)).response;
  }

  swap() {
    this.#index += 1n;
    this.#install(this.#leader.swap());
  }

  /** Takes a backup. Returns a function that restores it, which ends all sessions and begins a new lineage. */
  backUp() {
    const [module, index, sessions] = [this.#leader.copy(), this.#index, [...this.#sessions.keys()]];
    return () => {
      [this.#index, this.lineage] = [index, this.lineage + 1n];
      this.#sessions.clear();
      this.#install(module.copy());
      for (const session of sessions) this.#append(Kind.disconnect, Buffer.from(session, "hex"));
    };
  }

  #install(module: Module) {
    this.#leader = module;
    this.#follower = { module: module.copy(), index: this.#index, backlog: [] };
  }

  #input(kind: number, session: Uint8Array, request: Uint8Array): Input {
    return { kind, session, request, index: this.#index, timeUs: BigInt(Date.now()) * 1_000n };
  }

  #append(kind: number, session: Uint8Array, request: Uint8Array = new Uint8Array()) {
    this.#index += 1n;
    const input = this.#input(kind, session, request);
    this.#follower.backlog.push(input);
    const { response, pushes } = this.#leader.call("rsm_apply", input);
    for (const push of pushes) this.#deliver(push);
    return response;
  }

  #catchUp(index: bigint) {
    const follower = this.#follower;
    for (; follower.index < index; follower.index += 1n) follower.module.call("rsm_apply", follower.backlog.shift()!);
    return follower;
  }

  #session(id: Uint8Array) {
    const responses = this.#sessions.get(hex(id));
    if (!responses) throw new CallError("SESSION_EXPIRED", "the session has ended");
    return responses;
  }

  /** Delays a request or a response, and sometimes loses it. */
  async #travel() {
    await sleep(Math.random() * (chance(0.2) ? 300 : 10));
    if (this.isCutOff || chance(0.01)) throw new CallError("", "no response");
  }

  #deliver({ to, payload }: Push) {
    for (const stream of this.#streams) {
      if (!stream.recipients.includes(hex(to)) || chance(this.lossRate)) continue;
      const item = { case: "push", value: { cursor: { logIndex: this.#index }, payload: this.rewriteEvent?.(payload) ?? payload } };
      const arrive = (): void => (stream.items.push(item), stream.wake());
      do {
        const delayMs = this.eventDelayMs?.();
        if (delayMs) setTimeout(arrive, delayMs);
        else arrive();
      } while (chance(0.1));
    }
  }

  async *#subscribe(session: Uint8Array, topics: string[], signal: AbortSignal) {
    await this.#travel();
    const recipients = [hex(session), ...topics.map((topic) => createHash("sha256").update(topic).digest("hex").slice(0, 32))];
    const stream: Stream = { recipients, items: [{ case: "progress", value: { logIndex: this.#index } }], wake: () => {} };
    signal.addEventListener("abort", () => stream.wake());
    this.#streams.add(stream);
    try {
      for (;;) {
        signal.throwIfAborted();
        this.#session(session);
        if (this.isCutOff) throw new CallError("", "no response");
        const item = stream.items.shift();
        if (item) yield { item };
        else if (await Promise.race([sleep(3_000).then(() => true), new Promise<void>((resolve) => (stream.wake = resolve))])) {
          stream.items.push({ case: "progress", value: { logIndex: this.#index } });
        }
      }
    } finally {
      this.#streams.delete(stream);
    }
  }
}
