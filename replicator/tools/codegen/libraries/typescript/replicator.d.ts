/**
 * Calls a replicated service over HTTP. It runs in browsers and in Node.js 20 or later, and has no dependencies.
 *
 * Each call has a key. If no response arrives, the call is repeated with the same key at another node, and the cluster
 * executes it only once.
 */

/** An integer of 64 bits or more. Beyond 2^53, where a `number` would be rounded, it is a `bigint`. */
export type Integer = number | bigint;

/** The error that a method has returned. The call has changed nothing. */
export declare class Refused<E = unknown> extends Error {
  constructor(error: E);
  readonly error: E;
}

/**
 * No node has responded in time. The call may have been executed, or may be executed later. Repeat it with the same
 * `key` to get its result. An automatic key can be repeated for two minutes, and a key of your own for a day.
 */
export declare class Unanswered extends Error {
  constructor(key: string, why: string);
  readonly key: string;
}

/** A call with this key has succeeded, but its result isn't available, for example after a logout. Don't repeat it. */
export declare class AlreadyExecuted extends Error {}

export interface Options {
  /** A bearer token, if the nodes require one. `replicator certificates token` creates it. */
  token?: string;
  /** How long a call is repeated if there is no response, in milliseconds. Default: 30,000. */
  deadline?: number;
  /** Called with the state of the connection, now and after each change: see `Cluster.onState`. */
  onState?: (state: State) => void;
}

/** Options of a single call or query. */
export interface CallOptions {
  /**
   * Identifies the call. If it is repeated with the same key, it returns the first result, and isn't executed again. By
   * default, each call has a new key. Queries need none.
   */
  key?: string;
  /** How long the call is repeated if there is no response, in milliseconds. Default: `Options.deadline`. */
  deadline?: number;
  /** Cancels the call for the caller. The cluster may execute it nevertheless. */
  signal?: AbortSignal;
}

/** Options of a single query. */
export interface QueryOptions extends CallOptions {
  /**
   * Called with the log position that the result reflects. Pass it to `subscribe(topic, position)` to get all events
   * after the result.
   */
  onPosition?: (position: string) => void;
}

/** A read-only method. Call it for its current result, or use `watch` for a live query. */
export interface Query<Args extends unknown[], Result> {
  (...args: [...Args, options?: QueryOptions]): Promise<Result>;
  /**
   * Calls `show` with the current result, and again after each change, even if the nodes are unreachable for a while. A
   * result never comes after a newer one. If the query returns an error, calls `fail` with that, and continues. Returns
   * a function that ends the live query.
   *
   * `position` is the log position that the result reflects. Pass it to `subscribe(topic, position)` to get all events
   * after the result.
   */
  watch(...args: [...Args, show: (result: Result, position: string) => void, fail?: (error: Error) => void]): () => void;
}

/**
 * State of the connection. `online`: events arrive. `offline`: no node has been reachable for some seconds, and the
 * client continues to try. `reload needed`: the active module has another page than the open one, or the cluster no
 * longer has the events that the page has missed, so the page should offer to reload itself.
 */
export type State = "online" | "offline" | "reload needed";

/** An event, and its log position `id`. Pass the last `id` to `subscribe` to continue after that event. */
export interface Told<Event> {
  event: Event;
  id: string;
}

/** Creates a key for a call. Store it to repeat the call after the page was reloaded. */
export declare function newKey(): string;

/** A client of a cluster. Every node can handle every call. */
export declare class Cluster {
  /**
   * `endpoints`: client addresses of nodes, such as `127.0.0.1:7101` or `https://n1.example.org:7101`. A page that was
   * loaded from a node needs none.
   */
  constructor(endpoints?: string | readonly string[], options?: Options);
  readonly state: State;
  /** Calls `listener` with the current state, and after each change. Returns a function that removes the listener. */
  onState(listener: (state: State) => void): () => void;
  /** Executes a method exactly once. */
  call(method: string, args: object, options?: CallOptions | string): Promise<unknown>;
  /** Executes a read-only method. Its result includes all changes that were acknowledged before. */
  query(method: string, args: object, options?: QueryOptions): Promise<unknown>;
  /** Starts a live query: calls `show` with the current result, and again after each change. See `Query.watch`. */
  watch(method: string, args: object, show: (result: any, position: string) => void, fail?: (error: Error) => void): () => void;
  /** Returns a read-only method as a function. `args` are fixed arguments, such as `{}` for a method without any. */
  reader(method: string, args?: object): Query<any[], any>;
  /**
   * Logs this browser in: as the user of an OpenID Connect provider's token, or else as a new visitor with a login
   * secret. Returns the service's `cx.user` or `cx.visitor`.
   */
  logIn(token?: string): Promise<string>;
  /** Logs this browser out, and reloads its pages: see `onLogout`. */
  logOut(): Promise<void>;
  /**
   * When a page's user has gone, by a logout in any tab or because the cluster has ended the login, the page is
   * reloaded. With a `handler`, it isn't: the handler must remove the user's data, and live queries then deliver their
   * results again. It may be called twice for one logout, and only in pages. Returns a function that removes it.
   */
  onLogout(handler: () => void): () => void;
  /**
   * Subscribes to the events of a topic, from now on or after the log position `after`. All events arrive in order,
   * even if the nodes are unreachable for a while. If the user may not follow the topic, or no longer, throws an error
   * with the reason: subscribe again after a login.
   */
  subscribe<Event>(topic: string, after?: string): Promise<Events<Event>>;
}

/** The events of a topic: `for await (const { event, id } of events)`. */
export declare class Events<Event> implements AsyncIterableIterator<Told<Event>> {
  private constructor();
  next(): Promise<IteratorResult<Told<Event>>>;
  /** Ends the subscription. */
  return(): Promise<IteratorResult<Told<Event>>>;
  [Symbol.asyncIterator](): this;
}
