// The module "replicator/test": what the files `*.test.ts` import. `replicator test` runs them.
declare module "replicator/test" {
  import type { Definition, Json, Method, Methods, Profile, Row, SqlValue } from "replicator";

  /** Declares a test. It must await each call of its service. */
  export function test(name: string, run: () => void | Promise<void>): void;

  /**
   * Starts a fresh service with its real module, as a new cluster does. Its time begins at 2030-01-01 UTC, and passes
   * only by `advance`. `Date.now()` in the test follows it.
   *
   * With a `recording`, the service continues where `recorded` ends, but without the open sessions and fetches.
   */
  export function start<M extends Methods>(
    service: Definition<M>,
    options?: { config?: Json; time?: Date } | { recording: string },
  ): TestService<M>;

  /**
   * Repeats the calls in a file of `replicator replay --test`, whose path begins at the test's folder. Returns the answer
   * to the last call: its result, its refusal, or why its arguments are invalid. Rejects if a call has a fault.
   */
  export function recorded(recording: string): Promise<{ ok?: Json; error?: Json; invalid?: string }>;

  /** The service's methods, as one user calls them. A call rejects with a `Refusal`, or an `Error` after a fault. */
  export type Caller<M extends Methods> = {
    [Name in keyof M]: M[Name] extends Method<"request" | "query", infer A, infer R>
      ? (...args: Record<string, never> extends A ? [args?: A] : [args: A]) => Promise<R>
      : never;
  };

  export interface TestService<M extends Methods> {
    /** Calls methods without a user. */
    readonly anonymous: Caller<M>;
    /** Calls as a user such as `account:Ann`, or as a visitor such as `login:1`. `ann` means `certificate:test#ann`. */
    as(user: string): Caller<M>;
    /** Creates an account of the application, whose user is `account:NAME`, or `account:#1` for the first numbered one. */
    signUp(name: string): Promise<Caller<M>>;
    /** Logs a user of an OpenID Connect provider in, which runs `loggedIn`. With `scopes`, it is a token's user. */
    logIn(user: `openid:${string}`, profile?: Partial<Profile>): Promise<Caller<M>>;
    /** Opens a session for the caller's user, which runs `connected`. Other callers have none, as over HTTP. */
    connect(caller?: Caller<M>): Promise<Caller<M>>;
    disconnect(caller: Caller<M>): Promise<void>;
    /** Lets time pass, and runs the timers that become due. Rejects if one of them throws. */
    advance(time: { days?: number; hours?: number; minutes?: number; seconds?: number; ms?: number }): Promise<void>;
    /** Returns the events of a topic since the last call, as `{ TYPE: value }`. */
    events(topic: string): Promise<Record<string, Json>[]>;
    /** Returns what the service has written to the console since the last call. */
    logs(): Promise<string[]>;
    /** Returns the service's HTTP requests that have no answer yet, oldest first. */
    fetches(): Promise<Fetch[]>;
    /** Lets a new instance of the module take over, as at a new version: all variables begin anew. */
    swap(): Promise<void>;
    /** Returns up to 1,000 runs of workflows: first the waiting ones, oldest first. */
    runs(): Promise<{ id: string; workflow: string; status: string; waits: string[]; result: string | null }[]>;
    /** Sends a request to a webhook. Unless it is `unsigned`, the node has accepted its signature. */
    webhook(
      name: string,
      request?: Content & { method?: string; query?: Record<string, string>; unsigned?: boolean },
    ): Promise<Message & { readonly status: number }>;
    /** Sends a request to the service's routes as a node does, anonymously or as a `caller`. `url` may be a path. */
    fetch(url: string | URL | Request, options?: RequestInit & { caller?: Caller<M> }): Promise<Response>;
    /** Executes SQL as an operator does, and returns the rows. It may change the tables. */
    sql(text: TemplateStringsArray, ...parameters: (SqlValue | boolean)[]): Promise<Row[]>;
  }

  /** What a test sends by HTTP. The body is one of `json`, `form` and `body`. */
  export interface Content {
    headers?: Record<string, string>;
    json?: Json;
    form?: Record<string, string>;
    body?: string | Uint8Array;
  }

  /** What the service has sent by HTTP. */
  export interface Message {
    /** The names are in lower case. */
    readonly headers: Record<string, string>;
    bytes(): Uint8Array;
    text(): string;
    json(): Json;
  }

  /** An HTTP request of the service. Its secrets are still placeholders. */
  export interface Fetch extends Message {
    readonly method: string;
    readonly url: string;
    /** Gives the service the answer. The default status is 200. */
    answer(response?: Content & { status?: number }): Promise<void>;
    /** Tells the service that there is no answer. By default, the request may have arrived. */
    fail(reason: string, options?: { mayHaveArrived?: boolean }): Promise<void>;
  }

  export interface Matchers<T, Result> {
    /** Compares by `Object.is`. */
    toBe(expected: T): Result;
    /** Compares all parts. Properties that are `undefined` count as missing. */
    toEqual(expected: T): Result;
    /** Like `toEqual`, but objects may have more properties than expected. */
    toMatchObject(expected: object): Result;
    /** Looks for a part of a string, or for an equal item of a list. */
    toContain(expected: unknown): Result;
    toHaveLength(expected: number): Result;
    toMatch(expected: RegExp | string): Result;
    toBeGreaterThan(limit: number | bigint): Result;
    toBeLessThan(limit: number | bigint): Result;
    toBeNull(): Result;
    toBeUndefined(): Result;
    toBeTruthy(): Result;
    /** Calls a function, or follows `rejects`. `expected` is a part of the message, a pattern for it, or a class. */
    toThrow(expected?: string | RegExp | (abstract new (...args: never[]) => Error)): Result;
  }

  export interface Expectation<T, Result> extends Matchers<T, Result> {
    readonly not: Matchers<T, Result>;
  }

  export function expect<T>(actual: T): Expectation<T, void> & {
    /** Checks the value of a promise. */
    readonly resolves: Expectation<Awaited<T>, Promise<void>>;
    /** Checks the error of a promise. */
    readonly rejects: Expectation<unknown, Promise<void>>;
  };
}
