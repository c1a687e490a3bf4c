// The module "replicator": what a service in TypeScript imports.
declare module "replicator" {
  // Types

  /** A value that JSON can express. Integers beyond 2^53 are bigints. */
  export type Json = null | boolean | number | bigint | string | Json[] | { [key: string]: Json | undefined };

  /** Describes values of the type `T`. Arguments, results and rows are checked by it, and clients are generated. */
  export interface Type<T> {
    /** Only for the type checker: use `Infer`. */
    readonly _value: T;
    /** Also allows `undefined`. A field or an argument of this type may be left out. */
    optional(): Type<T | undefined>;
    /** Also allows `null`. */
    nullable(): Type<T | null>;
    /** Adds a text for the clients' documentation. */
    doc(text: string): this;
    /** Gives the type a name in generated clients. */
    named(name: string): this;
    /** Reads JSON, and throws if it has another type. */
    parse(json: string): T;
    /** Writes a value as JSON, and throws if it has another type. */
    stringify(value: T): string;
  }

  /** A type with inclusive limits: of a number, of a string's characters, or of a list's length. */
  export interface Bounded<T> extends Type<T> {
    min(limit: number): this;
    max(limit: number): this;
  }

  export interface ObjectType<F extends Fields> extends Type<Shape<F>> {
    /** The fields, for building other types: `t.object({ ...Lot.fields, bids: t.int })`. */
    readonly fields: F;
  }

  /** The TypeScript type of a description: `type Lot = Infer<typeof Lot>`. */
  export type Infer<D extends Type<unknown>> = D["_value"];
  export type Fields = Record<string, Type<unknown>>;
  type Flat<T> = { [K in keyof T]: T[K] } & {};
  /** The object that has these fields. */
  export type Shape<F extends Fields> = Flat<
    { [K in keyof F as undefined extends Infer<F[K]> ? never : K]: Infer<F[K]> } & {
      [K in keyof F as undefined extends Infer<F[K]> ? K : never]?: Infer<F[K]>;
    }
  >;

  export const t: {
    readonly string: Bounded<string>;
    /** A finite number. */
    readonly number: Bounded<number>;
    /** An integer that a number holds exactly: up to 2^53 - 1. */
    readonly int: Bounded<number>;
    /** A signed integer of 64 bits. */
    readonly bigint: Bounded<bigint>;
    /** In a column, 0 or 1. */
    readonly boolean: Type<boolean>;
    /** In JSON, a list of numbers. In a column, a blob. */
    readonly bytes: Bounded<Uint8Array>;
    readonly json: Type<Json>;
    /** The result of a method that returns nothing. */
    readonly void: Type<void>;
    /** One of these strings. */
    enum<const V extends readonly [string, ...string[]]>(...values: V): Type<V[number]>;
    /** Exactly this string, such as the tag of a union's variant. */
    literal<const V extends string>(value: V): Type<V>;
    list<T>(element: Type<T>): Bounded<T[]>;
    /** An object with any keys. */
    record<T>(value: Type<T>): Type<Record<string, T>>;
    /** An object. Other properties than `fields` are never passed on. With a name, clients get a type of that name. */
    object<F extends Fields>(name: string, fields: F): ObjectType<F>;
    object<F extends Fields>(fields: F): ObjectType<F>;
    /** The first of the variants that fits. */
    union<V extends readonly Type<unknown>[]>(...variants: V): Type<Infer<V[number]>>;
  };

  // Tables

  /** A column's value. Integers beyond 2^53 are bigints. */
  export type SqlValue = null | number | bigint | string | Uint8Array;
  export type Row = Record<string, SqlValue>;
  /** What `${…}` may be in a statement. A boolean is stored as 0 or 1. For an optional value, write `?? null`. */
  export type Parameter = SqlValue | boolean | Sql;

  /**
   * A statement, or a fragment for another statement. Nothing happens until one of its methods is called.
   *
   * With an object type, each field is read from the column of its name. With another type, the row must have one
   * column. Lists, objects and `t.json` are read from a column's JSON text.
   */
  export interface Sql {
    /** Executes the statement. Returns how many rows it has changed. */
    run(): number;
    all(): Row[];
    all<T>(row: Type<T>): T[];
    all<F extends Fields>(row: F): Shape<F>[];
    /** Returns the rows of `all(row)` as the text of a JSON array. This is faster than encoding them, as it makes no objects. */
    json(row: Type<unknown> | Fields): string;
    /** Returns each row as an array of its columns, which may have equal names. Stops after `limit` rows. */
    arrays(limit?: number): SqlValue[][];
    /** Returns the first row, and throws if there is none. */
    one(): Row;
    one<T>(row: Type<T>): T;
    one<F extends Fields>(row: F): Shape<F>;
    /** Returns the first row, or null if there is none. */
    first(): Row | null;
    first<T>(row: Type<T>): T | null;
    first<F extends Fields>(row: F): Shape<F> | null;
  }

  export const sql: {
    /** Makes a statement. Each `${…}` is a parameter, never text, unless it is itself made by `sql`. */
    (text: TemplateStringsArray, ...parameters: Parameter[]): Sql;
    /** Separates parameters or fragments by commas, or by `separator`: `where id in (${sql.list(ids)})`. */
    list(parameters: readonly Parameter[], separator?: Sql): Sql;
    /** Makes a parameter of a value's JSON text. */
    json(value: NonNullable<unknown> | null): Sql;
    /**
     * Makes a statement or a fragment of a text, such as a query builder's, with a parameter for each `?` or `?1`.
     * No part of the text may come from a user, who could then read and change all tables.
     */
    unsafe(text: string, parameters?: readonly unknown[]): Sql;
  };

  /** An error of SQLite. A failed statement has changed nothing unless it says `or fail`, so a method may go on. */
  export class SqlError extends Error {
    /** Whether a constraint was violated, such as `unique` or `check`. */
    readonly isConstraint: boolean;
    /** The name of SQLite's result code, such as `SQLITE_CONSTRAINT_UNIQUE` or `SQLITE_CONSTRAINT_FOREIGNKEY`. */
    readonly code: string;
  }

  // Methods

  /** Throw it to answer with an error, and to undo the request. Any other exception counts as a fault. */
  export class Refusal extends Error {
    /** `error` is a text, or a value of the method's type `fails`. */
    constructor(error: Json);
    readonly error: Json;
  }

  /**
   * Throws a `Refusal`, also within an expression: `const user = cx.user ?? refuse("log in first")`. Only a webhook may
   * refuse with a `Response`.
   */
  export function refuse(error: Json | Response): never;

  /** What every call knows. `Date.now()` is the time of the log entry. */
  export interface QueryContext {
    /** The caller, such as `account:ann`. Null for anonymous callers, for mere visitors, and in timers. */
    readonly user: string | null;
    /** `login:…` for a caller with a login secret, which anybody can make. It only recognises the same browser again. */
    readonly visitor: string | null;
    /** A name for the client's session that others may see. Null for callers over HTTP, and in timers. */
    readonly caller: string | null;
    /** Sends an event to the subscribers of a topic. `type` must be among the service's `events`. */
    emit<T>(topic: string, type: Type<T>, event: NoInfer<T>): void;
    readonly accounts: {
      /** Returns the user of the account with this name, whatever its case. */
      find(name: string): string | null;
    };
    /**
     * Returns how far a run of this workflow is. Null if there is none, or if it has ended over a day ago. If another
     * workflow's run has the id, the call fails at its end, unless it finds that run too.
     */
    findRun<A, R>(workflow: Workflow<A, R>, runId: string): Run<R> | null;
  }

  /** What a request or a timer can do. Timers are named by ids, which can be stored in a column. */
  export interface Context extends QueryContext {
    /** Returns a new id that nobody can guess: 32 hexadecimal digits. */
    id(): string;
    /** Calls a timer once. */
    after<A>(delayMs: number, timer: Timer<A>, args: NoInfer<A>): string;
    /** Calls a timer in every period. If the same call is repeated already, only its period changes. */
    every<A>(periodMs: number, timer: Timer<A>, args: NoInfer<A>): string;
    /** Calls a timer by the calendar, such as `Mon-Fri 09:00 Europe/Berlin`. */
    at<A>(schedule: string, timer: Timer<A>, args: NoInfer<A>): string;
    /** Sends an HTTP request after this call has succeeded, and calls `then` with the answer. */
    fetch<A>(request: FetchInit, then: AnswerTimer<A>, args: NoInfer<A>): string;
    /** Returns false if the timer has already been called or cancelled. */
    cancel(timerId: string): boolean;
    /**
     * Starts a run after this transaction, and returns its id. While a run with this `id` is under way, nothing
     * happens. A run that gives its own id begins anew when its function has returned.
     */
    start<A, R>(workflow: Workflow<A, R>, args: NoInfer<A>, options?: StartOptions): string;
    /** Sends a value to a run, which keeps it until its `waitFor`. Returns false if the run has ended. */
    signal<T>(runId: string, signal: Signal<T>, value: NoInfer<T>): boolean;
    /** Stops a run and its children, which then clean up. Returns false if the run has ended. */
    cancelRun(runId: string): boolean;
    readonly accounts: QueryContext["accounts"] & {
      /** Creates a one-time code for setting a new password. Refuses if the user has no account, or 3 valid codes. */
      passwordCode(user: string, validMs: number): string;
      /** Deletes an account, and ends its logins. Returns false if there is none. */
      delete(user: string): boolean;
      /** Lets a new account have the name of a deleted one. */
      freeName(name: string): boolean;
    };
  }

  /** A function may be async, if it waits for nothing outside the service. */
  type Returned<T> = T | Promise<T>;

  export interface Method<Kind extends "request" | "query", A, R> {
    readonly kind: Kind;
    readonly args: Type<A>;
    readonly returns: Type<R>;
    /** Adds a text for the clients' documentation. */
    doc(text: string): this;
    /** Sets the type of the method's refusals. Default: `t.string`. */
    fails(type: Type<unknown>): this;
  }

  /** Declares a method that changes the tables. It is one transaction, which all replicas execute. */
  export function request<F extends Fields, R>(
    args: F,
    returns: Type<R>,
    run: (cx: Context, args: Shape<F>) => Returned<NoInfer<R>>,
  ): Method<"request", Shape<F>, R>;
  export function request<F extends Fields>(
    args: F,
    run: (cx: Context, args: Shape<F>) => void,
  ): Method<"request", Shape<F>, void>;

  /** Declares a method that only reads. One replica answers it, and clients can watch it. */
  export function query<F extends Fields, R>(
    args: F,
    returns: Type<R>,
    run: (cx: QueryContext, args: Shape<F>) => Returned<NoInfer<R>>,
  ): Method<"query", Shape<F>, R>;

  // Timers and fetches

  export interface Timer<A> {
    readonly kind: "timer";
    readonly args: Type<A>;
  }

  export interface AnswerTimer<A> {
    readonly kind: "answer";
    readonly args: Type<A>;
  }

  /** Declares a timer. A `Refusal` undoes and ends it. After another exception, it is tried again later. */
  export function timer<F extends Fields>(
    args: F,
    run: (cx: Context, args: Shape<F>) => void,
  ): Timer<Shape<F>> & ([keyof F] extends [never] ? Schedulable<Timer<Shape<F>>> : unknown);

  /** A timer without arguments can have a schedule in the code. Each activation sets, changes or ends it. */
  export interface Schedulable<T> {
    /** Runs the timer by the calendar, such as `Mon-Fri 09:00 Europe/Berlin`. */
    at(schedule: string): T;
    /** Runs the timer in every period. */
    every(periodMs: number): T;
  }

  /** Declares the timer that gets the answer to `cx.fetch`. */
  export function onAnswer<F extends Fields>(
    args: F,
    run: (cx: Context, args: Shape<F>, answer: Answer) => void,
  ): AnswerTimer<Shape<F>>;

  /** A list repeats its field, and `undefined` leaves it out. */
  export type FormValue = string | number | bigint | boolean | undefined | readonly (string | number | bigint)[];
  /** An object, or pairs of a name and a value, as in `URLSearchParams` or a `Map`. */
  export type FormFields = Record<string, FormValue> | Iterable<readonly FormValue[]>;

  /** The node fills in `{secret:NAME}` in string literals that are the whole URL, the whole body or a whole value. */
  export interface FetchRequest {
    url: string;
    /** Default: POST with a body, else GET. */
    method?: string;
    /** A POST or PATCH that may have arrived is repeated only if it has the header `Idempotency-Key`. */
    headers?: Record<string, string>;
    /** Parameters, which are encoded and appended to the URL. */
    query?: Record<string, string>;
    /** The body is one of `json`, `form` and `body`. */
    json?: unknown;
    form?: Record<string, string>;
    body?: string | Uint8Array;
    /** How long the cluster tries to get an answer. Default: ten minutes. */
    timeoutMs?: number;
    /** For each placeholder that you put into a computed text: its header, parameter or field, `:url` or `:body`. */
    secretsIn?: string[];
  }

  /** What `cx.fetch` takes: a `FetchRequest`, whose parts may also have other forms. */
  export interface FetchInit extends Omit<FetchRequest, "url" | "query" | "form" | "body"> {
    url: string | URL;
    query?: FormFields;
    form?: FormFields;
    body?: string | Uint8Array | URLSearchParams;
  }

  /** The body of an answer or of a webhook. */
  export interface Body {
    /** Returns a header's value. Case doesn't matter. */
    header(name: string): string | null;
    bytes(): Uint8Array;
    text(): string;
    json(): Json;
    json<T>(type: Type<T>): T;
  }

  export interface Answer extends Body {
    /** Whether the status is from 200 to 299. */
    readonly ok: boolean;
    /** Null if no server has answered. */
    readonly status: number | null;
    /** Says why the answer isn't `ok`. */
    readonly error: string | null;
    /** If false, a new request can't have its effect a second time. */
    readonly mayHaveArrived: boolean;
  }

  // Workflows

  export interface Workflow<A, R> {
    readonly kind: "workflow";
    readonly args: Type<A>;
    readonly returns: Type<R>;
  }

  export interface StartOptions {
    /** Default: a random one. */
    id?: string;
    /** What happens if the run with this `id` has stopped: true starts another, and false nothing. Default: an error. */
    again?: boolean;
  }

  export type Run<R> = { user: string | null; visitor?: string } & (
    { status: "waiting" | "cancelled" } | { status: "done"; result: R } | { status: "refused"; error: Json }
  );

  export interface Signal<T> {
    readonly name: string;
    readonly type: Type<T>;
  }

  /** Declares a kind of message to runs. Those that wait for their run are stored by `name`. */
  export function signal<T>(name: string, type: Type<T>): Signal<T>;

  /** What `cx.run` throws if its child was cancelled. */
  export class Cancelled extends Error {}

  // Calls by nodes

  export interface WebhookRequest extends Body {
    /** The HTTP method, such as `POST`. */
    readonly method: string;
    /** Whether the node has checked the signature. */
    readonly isSigned: boolean;
    /** Returns a parameter of the URL. */
    parameter(name: string): string | null;
    /** Returns a field of the body, if that is a form. */
    field(name: string): string | null;
  }

  export interface WebhookResponse {
    /** Default: 200, or 400 in a `Refusal`. */
    status?: number;
    headers?: Record<string, string>;
    body?: string | Uint8Array;
    json?: unknown;
  }

  export interface Webhook {
    readonly kind: "webhook";
  }

  /**
   * Declares a method for `/v1/webhook/NAME`. A `Refusal` may have a text or a response.
   * The request is logged, passwords too: let people log in with accounts, a provider or routes instead.
   */
  export function webhook(
    run: (cx: Context, request: WebhookRequest) => Returned<WebhookResponse | Response | string | void>,
    options?: { unsigned?: boolean },
  ): Webhook;

  /**
   * The `cx` of a route's handler. The handler runs again from its start after each hash and after its request, with the
   * same random numbers.
   */
  export interface RouteContext extends Pick<QueryContext, "user" | "visitor" | "accounts" | "findRun"> {
    /** The caller's IP address, if the node knows it. */
    readonly address: string | null;
    /** Returns a new id that nobody can guess: 32 hexadecimal digits. */
    id(): string;
    /**
     * Calls one of the `methods` of `routes`: any queries, and one request, unless the verb is GET or HEAD. The request
     * and the queries before it are one transaction, and only their arguments are logged. A refusal is thrown.
     *
     * The option `scope` calls {@link scope} first.
     */
    call<A, R>(
      method: Method<"request" | "query", A, R>,
      args: NoInfer<A>,
      options?: { scope?: string | number },
    ): Promise<R>;
    /**
     * Names the owner of the request's `Idempotency-Key`, for a caller whom only the service knows. Call this as soon as
     * the caller is authenticated.
     */
    scope(owner: string | number): void;
    /** Returns an Argon2id hash with a new salt, to store. */
    hashPassword(password: string): Promise<string>;
    /** Compares a password with a result of `hashPassword`, or with a hash from another site. */
    checkPassword(password: string, hash: string): Promise<boolean>;
    /** Returns a new secret token for the client, and its hash to store. */
    newToken(): { token: string; hash: string };
    /** Returns the hash by which to look up a client's token. */
    hashToken(token: string): string;
  }

  export interface Routes {
    /** Prefixes such as `/api`. Each request to one of them, or below it, goes to `fetch`. */
    paths: string[];
    /** Runs on one node, sees the real request, and is never logged. It changes data by `cx.call`. */
    fetch: (request: Request, cx: RouteContext) => Response | Promise<Response>;
    /** The requests and queries that `fetch` can call, and clients can't. */
    methods: Methods;
    /** Prefixes that take only requests with a signature, which the nodes check by a `[[webhook]]` with this `path`. */
    signed?: string[];
  }

  /** What an OpenID Connect provider says about a user. */
  export interface Profile {
    name: string | null;
    email: string | null;
    isEmailVerified: boolean;
    groups: string[];
    /** The user's values of the claims that the node's configuration lists in `claims`. */
    claims: Record<string, Json>;
    /** The scopes of the token that the caller has sent. Null if a person has come from the provider's login page. */
    scopes: string[] | null;
  }

  /** As the result of `loggedIn`, limits that login or token to queries, subscriptions, and a route's GET and HEAD. */
  export const readOnly: unique symbol;

  // The service

  export type Methods = Record<string, Method<"request" | "query", unknown, unknown>>;

  export interface Definition<M extends Methods> {
    /** The application's name, of a-z 0-9 - _ and dots. */
    app: string;
    /** Default: 0.1.0. */
    version?: string;
    methods: M;
    /** Pending timers are stored by these names. */
    timers?: Record<string, Timer<unknown> | AnswerTimer<unknown>>;
    /** Waiting runs are stored by these names. */
    workflows?: Record<string, Workflow<unknown, unknown>>;
    webhooks?: Record<string, Webhook>;
    /** Answers HTTP requests with a function from `Request` to `Response`, such as a router's. */
    routes?: Routes;
    /** The named types that `cx.emit` sends. */
    events?: Type<unknown>[];
    /**
     * Gives the application accounts of its own, in the tables `rsm_accounts` and `rsm_logins`. Their users are like
     * `account:#17` with "numbered", and like `account:Ann` with true.
     */
    accounts?: "numbered" | boolean;
    /** The folder with the web page, relative to the service's main file. */
    web?: string;
    /** Runs after the migrations. Its rows count only in a new cluster. An exception refuses the configuration. */
    init?: () => void;
    /** Decides whether `cx.user` may subscribe to a topic. A service with `events` needs it. */
    topics?: (cx: QueryContext, topic: string) => Returned<boolean>;
    /** The arguments of requests, and fields in them, that are called like passwords but may be logged: "METHOD.NAME". */
    fitForLog?: string[];
    /** Admits `cx.user` at each login with a provider, and for its bearer tokens. It may refuse, or return `readOnly`. */
    loggedIn?: (cx: Context, profile: Profile) => void;
    connected?: (cx: Context) => void;
    disconnected?: (cx: Context) => void;
  }

  /** Declares the cluster's configuration, which is JSON. Methods and `init` call the result to read it. */
  export function configuration<F extends Fields>(fields: F): () => Shape<F>;

  /** Declares the service. The tables are made by the numbered files in the folder `migrations`. */
  export function service<M extends Methods>(definition: Definition<M>): Definition<M>;
}

// The module "replicator/workflows": async functions whose waits outlast crashes and new versions.
declare module "replicator/workflows" {
  import type { Context, Fields, Shape, Signal, StartOptions, Type, Workflow } from "replicator";

  export { Cancelled, signal, type Run, type Signal, type Workflow } from "replicator";

  /** What a workflow can do. `user`, or else `visitor`, is the one who has started the run. */
  export interface WorkflowContext extends Context {
    readonly runId: string;
    sleep(ms: number): Promise<void>;
    /**
     * Takes the oldest value of a signal. The step fails if the run waits for anything else meanwhile: use `peek` then.
     * With `always`, the wait is a handler that may be open beside others, and takes its value even after a lost race.
     */
    waitFor<T>(signal: Signal<T>, options?: { timeoutMs?: undefined; always?: boolean }): Promise<T>;
    /** Takes the oldest value of a signal, or returns undefined after the timeout. The run may wait for nothing else. */
    waitFor<T>(signal: Signal<T>, options: { timeoutMs?: number; always?: boolean }): Promise<T | undefined>;
    /** Waits for the oldest value of a signal, and leaves it queued. For a signal that comes once, in a race or callback. */
    peek<T>(signal: Signal<T>, options?: { timeoutMs?: undefined }): Promise<T>;
    /** Waits for the oldest value of a signal, and leaves it queued. Returns undefined after the timeout. */
    peek<T>(signal: Signal<T>, options: { timeoutMs?: number }): Promise<T | undefined>;
    /** Starts a child, which stops with this run. Returns its result, or throws its `Refusal` or `Cancelled`. */
    run<A, R>(workflow: Workflow<A, R>, args: NoInfer<A>, options?: StartOptions): Promise<R>;
    /** Adds a clean-up for the case that the run is cancelled or refuses. The newest clean-up runs first. */
    undo(action: () => unknown): void;
    /** Adds a clean-up that runs however the run ends. Use it in place of `finally`. */
    atEnd(action: () => unknown): void;
  }

  /** Declares a function that can wait for `fetch`, time and signals. The code between two waits is one transaction. */
  export function workflow<F extends Fields, R>(
    args: F,
    returns: Type<R>,
    run: (cx: WorkflowContext, args: Shape<F>) => NoInfer<R> | Promise<NoInfer<R>>,
  ): Workflow<Shape<F>, R>;
  export function workflow<F extends Fields>(
    args: F,
    run: (cx: WorkflowContext, args: Shape<F>) => void,
  ): Workflow<Shape<F>, void>;
}
