// auction 1.0.0, as its module describes itself. Made by `replicator module client`: make it again rather than change it.

import type { CallOptions, Cluster, Events, Integer, Options, Query as Query_, State } from "./replicator.js";

export * from "./replicator.js";

/** Something that is or was for sale. */
export interface Lot {
  bidder?: User | null;
  /** When the sale ends, in milliseconds since 1970. */
  ends_ms: Integer;
  is_over: boolean;
  number: number;
  /** The highest bid, and who made it. */
  price: number;
  title: string;
}

/** A user whom the node has identified. The log, the state and clients use the same name for a user:
 *
 * | source | name |
 * |---|---|
 * | the certificate of a client, or a token made from it | `certificate:CLUSTER#NAME` |
 * | an OpenID Connect provider | `openid:ISSUER#SUBJECT` |
 * | the application's own accounts | `account:#NUMBER`, or `account:NAME` |
 * | the signature of a webhook | `webhook:SCHEME#METHOD` |
 * | a login secret, which makes only a [visitor](Context::visitor) | `login:HASH` |
 *
 * Serde encodes a user as this name, so users can be the keys of a map. */
export type User = string;

/** Any event, by the name of its type. */
export type AuctionEvent = never;

export declare class Auction {
  /** `endpoints`: client addresses of nodes. A page that a node serves needs none. */
  constructor(endpoints?: string | readonly string[], options?: Options);
  readonly cluster: Cluster;

  /** Sets the caller's e-mail address.
   *
   * Throws `Refused<string>`. */
  set_address(args: { address: string }, options?: CallOptions): Promise<null>;

  /** Mails a code to somebody who has forgotten the password.
   *
   * Throws `Refused<string>`. */
  forgot_password(args: { name: string }, options?: CallOptions): Promise<null>;

  /** Offers something for sale.
   *
   * Throws `Refused<string>`. */
  offer(args: { title: string; seconds: number }, options?: CallOptions): Promise<null>;

  /** Bids for a lot.
   *
   * Throws `Refused<string>`. */
  bid(args: { lot: number; amount: number }, options?: CallOptions): Promise<null>;

  /** Mails the caller a minute before a sale ends.
   *
   * Throws `Refused<string>`. */
  remind_me(args: { lot: number }, options?: CallOptions): Promise<null>;

  /** The newest lots. */
  readonly lots: Query_<[], Array<Lot>>;

  /** Calls `listener` with the state of the connection, at once and whenever it changes. Returns a function that ends it. */
  onState(listener: (state: State) => void): () => void;

  /** Listens to a topic from now on, or after an event. */
  subscribe(topic: string, after?: string): Promise<Events<AuctionEvent>>;
}
