// A client for chat.proto. If its session has ended, it opens another one and logs in again.

import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";

import type { Session } from "../net/session";
import { CallError } from "../net/calls";
import {
  ChatErrorCode,
  ChatQuerySchema,
  ChatRequestSchema,
  type ChatResponse,
  ChatResponseSchema,
} from "../generated/chat/v1/chat_pb";
import { Consistency } from "../generated/replicator/v1/client_pb";

export type Action = NonNullable<MessageInitShape<typeof ChatRequestSchema>["action"]>;
type Query = NonNullable<MessageInitShape<typeof ChatQuerySchema>["action"]>;
export type Result = ChatResponse["result"];
type Value<Case> = Extract<Result, { case: Case }>["value"];

/** How long a notice is repeated before it is dropped. */
const NOTICE_MS = 2_000;

/** The chat module has refused a request, which changed nothing. */
export class Refused extends Error {
  constructor(
    readonly code: ChatErrorCode,
    message: string,
  ) {
    super(message);
  }
}

export const isRefused = (error: unknown, code: ChatErrorCode) => error instanceof Refused && error.code === code;

/** The cluster was restored from a backup, and uses ids again. So no request of the old `Client` may be repeated. */
export class Restored extends Error {
  /** `session` is logged in, and has the new lineage. */
  constructor(readonly session: Session) {
    super("The chat was restored from a backup.");
  }
}

/** It is unknown whether a request was executed, because its session ended before a response arrived. */
export class OutcomeUnknown extends Error {
  constructor(message = "The connection was lost for too long, so it is unknown whether this was done.") {
    super(message);
  }
}

/** Returns the text that the user sees for an error. */
export function explain(error: unknown) {
  if (error instanceof CallError && error.isTemporary) return "No server answers.";
  return error instanceof Error ? error.message : String(error);
}

const encodedRequest = (action: Action) => toBinary(ChatRequestSchema, create(ChatRequestSchema, { action }));
const encodedQuery = (action: Query) => toBinary(ChatQuerySchema, create(ChatQuerySchema, { action }));

/** Decodes an answer, and returns its result, which must be of the type `expected`. Throws `Refused` for an error. */
function answer<Case extends Result["case"]>(bytes: Uint8Array, expected: Case): Value<Case> {
  const { result } = fromBinary(ChatResponseSchema, bytes);
  if (result.case === "error") {
    const text = result.value.code === ChatErrorCode.UNKNOWN_ACTION ? "The servers run an earlier version of the chat, which can't do this." : result.value.message;
    throw new Refused(result.value.code, text);
  }
  if (result.case !== expected) throw new Error(`The servers gave an answer that this page doesn't know: ${result.case}`);
  return result.value as Value<Case>;
}

/** Executes a request in a given session, at most once. Throws `OutcomeUnknown` if the session ends before a response arrives. */
export async function execute<Case extends Result["case"]>(session: Session, action: Action, expected: Case, numbered?: (sequence: bigint) => void) {
  const response = await session.execute(encodedRequest(action), numbered).catch((error) => {
    throw error instanceof CallError && error.endsSession ? new OutcomeUnknown() : error;
  });
  return answer(response, expected);
}

/** Executes a query in a given session, which needn't be logged in. */
export async function query<Case extends Result["case"]>(session: Session, action: Query, expected: Case) {
  return answer(await session.query(encodedQuery(action)), expected);
}

/** Whether an error means that the session has ended, so that another session may succeed. */
const hasSessionEnded = (error: unknown) => error instanceof OutcomeUnknown || (error instanceof CallError && error.endsSession);

export class Client {
  #renewing: Promise<Session> | undefined;
  #restored: Restored | undefined;

  constructor(
    public session: Session,
    /** Opens another session, and logs it in. */
    private readonly logIn: () => Promise<Session>,
  ) {}

  /**
   * Executes an idempotent request. If the session ends meanwhile, repeats the request in another one. Pass a function
   * if the request has a signature, which is valid in only one session.
   */
  async execute<Case extends Result["case"]>(action: Action | ((session: Session) => Action), expected: Case): Promise<Value<Case>> {
    return this.#withRenewal((session) => execute(session, typeof action === "function" ? action(session) : action, expected));
  }

  /** Executes a request at most once. Throws `OutcomeUnknown` if the session ends before a response arrives. */
  async executeOnce<Case extends Result["case"]>(action: Action, expected: Case, session = this.session): Promise<Value<Case>> {
    return execute(session, action, expected);
  }

  /** Repeats a request of an earlier session with its number, so that the cluster executes it at most once. */
  async repeat<Case extends Result["case"]>(sessionId: Uint8Array, sequence: bigint, action: Action, expected: Case): Promise<Value<Case>> {
    return answer(await this.session.send(sessionId, sequence, encodedRequest(action)), expected);
  }

  async query<Case extends Result["case"]>(action: Query, expected: Case): Promise<Value<Case>> {
    return this.#withRenewal((session) => query(session, action, expected));
  }

  /** Renews the session if it has ended, and throws unless a majority of the nodes works. A lone node would hold a request. */
  async confirmSession(): Promise<void> {
    const request = encodedQuery({ case: "whoAmI", value: {} });
    await this.#withRenewal(async (session) => answer(await session.query(request, { consistency: Consistency.LINEARIZABLE }), "loggedIn"));
  }

  /** Like `confirmSession`, with an error for the user. Call it before a request that must not take effect long afterwards. */
  async checkConnection() {
    await this.confirmSession().catch((error) => {
      throw new Error(`${explain(error)} Nothing was changed.`, { cause: error });
    });
  }

  /** Sends a notice, such as "is typing", without waiting for the answer. Errors are ignored. */
  notify(action: Query) {
    this.session.query(encodedQuery(action), { patienceMs: NOTICE_MS }).catch(() => {});
  }

  /**
   * Replaces a session that has ended, unless another call has done so already. Returns the current session. Throws
   * `Restored`, now and in all later calls, if the new session has another lineage.
   */
  async renew(ended: Session): Promise<Session> {
    if (this.#restored) throw this.#restored;
    if (this.session !== ended) return this.session;
    ended.forget();
    this.#renewing ??= this.logIn().finally(() => (this.#renewing = undefined));
    const next = await this.#renewing.catch((error) => {
      if (!hasSessionEnded(error)) throw error;
    });
    if (!next) return this.renew(ended); // The new session has ended too, before its login.
    if (next.lineage !== ended.lineage) throw (this.#restored ??= new Restored(next));
    return (this.session = next);
  }

  /** Like `Session.leave`. */
  leave(lastQuery: Query, staysOpen: boolean, lastRequest?: Action) {
    this.session.leave(encodedQuery(lastQuery), staysOpen, lastRequest && encodedRequest(lastRequest));
  }

  async #withRenewal<T>(ask: (session: Session) => Promise<T>): Promise<T> {
    const { session } = this;
    try {
      return await ask(session);
    } catch (error) {
      if (!hasSessionEnded(error) && !isRefused(error, ChatErrorCode.NOT_LOGGED_IN)) throw error;
      await this.renew(session);
      return this.#withRenewal(ask);
    }
  }
}
