// The service of a test. The host runs it; this file turns the test's calls into those of the guest ABI.

import { Refusal, t } from "replicator";
import { decodeFetch, encodeAnswer, encodeContent, message } from "./http.js";
import { ask, startService, watch } from "./runner.js";

/** @import { Definition, Json, Methods, Profile, SqlValue } from "replicator" */
/** @import { Content, TestService } from "replicator/test" */
/** @typedef {{ user?: string, session?: string, isReadOnly?: boolean }} Identity */

/** An Ed25519 public key, in place of one that a browser derives from a password. */
const PASSWORD_KEY = "5866666666666666666666666666666666666666666666666666666666666666";
const UNITS_MS = { days: 86_400_000, hours: 3_600_000, minutes: 60_000, seconds: 1_000, ms: 1 };
const ROWS_MAX = 1_000_000;
const OK = '{"ok":';
const READ_ONLY = "this login or token may only read";

/** @type {WeakMap<object, Identity>} */
const identities = new WeakMap();

/** @type {(recording: string) => Promise<Json>} */
export function recorded(recording) {
  return watch(async () => t.json.parse(String(await ask({ recorded: String(recording) }))));
}

/** @type {(definition: Definition<Methods>, options?: { config?: Json, time?: Date, recording?: string }) => object} */
export function start(definition, { config, time, recording } = {}) {
  if (!definition?.methods) throw new TypeError("start() takes the result of service(): export that from your service");
  if (recording !== undefined && (config !== undefined || time !== undefined)) {
    throw new TypeError("a recording has its own configuration and time: leave out `config` and `time`");
  }
  const configText = config === undefined ? "" : t.json.stringify(config);
  const service = startService({ app: definition.app, config: configText, time_ms: time?.getTime(), recording });
  let logins = 0;
  const hasWorkflows = Object.keys(definition.workflows ?? {}).length > 0;
  /** @param {object | string} action */
  const act = (action) => ask({ act: { service, action } });

  /**
   * Returns the JSON of a call's result.
   * @type {(who: Identity, body: string, isQuery?: boolean) => Promise<string>}
   */
  async function call({ isReadOnly, ...who }, body, isQuery = false) {
    if (isReadOnly && !isQuery) throw new Error(READ_ONLY);
    const answer = String(await act({ call: { ...who, body, is_query: isQuery } }));
    if (answer.startsWith(OK)) return answer.slice(OK.length, -1);
    const { error, invalid } = Object(t.json.parse(answer));
    throw invalid === undefined ? new Refusal(error) : new TypeError(invalid);
  }

  /**
   * Sends an HTTP request to a route or a webhook.
   * @type {(user: string | undefined, head: object, body: Uint8Array) =>
   *   Promise<{ status: number, headers: string[][], body: Uint8Array }>}
   */
  async function exchange(user, head, body) {
    const routes = { paths: definition.routes?.paths };
    const response = Object(await act({ http: { user, routes, head, body_hex: body.toHex() } }));
    return { ...response, body: Uint8Array.fromHex(response.body_hex) };
  }

  /** @param {Identity} who */
  function caller(who) {
    const methods = Object.entries(definition.methods).map(([name, { kind, args, returns }]) => {
      const body = (/** @type {unknown} */ values) => `{${JSON.stringify(name)}:${args.stringify(values)}}`;
      const method = async (values = {}) => returns.parse(await call(who, body(values), kind === "query"));
      return [name, watched(method)];
    });
    const made = Object.fromEntries(methods);
    identities.set(made, who);
    return made;
  }

  /** @param {{ id: string, request: number[] }} pending */
  function toFetch({ id, request }) {
    /** @type {(fields: string[][], body?: Uint8Array) => Promise<void>} */
    const end = async (fields, body) => void (await act({ answer: { fetch: id, answer: encodeAnswer(fields, body) } }));
    return {
      ...decodeFetch(request),
      answer: watched((/** @type {Content & { status?: number }} */ response = {}) => {
        const { headers, bytes } = encodeContent(response);
        return end([[":status", `${response.status ?? 200}`], ...headers], bytes);
      }),
      fail: watched((/** @type {string} */ reason, /** @type {{ mayHaveArrived?: boolean }} */ options) =>
        end([[":error", reason], ...(options?.mayHaveArrived === false ? [[":arrived", "no"]] : [])]),
      ),
    };
  }

  const operations = {
    /** @param {string} name */
    async signUp(name) {
      if (!definition.accounts) throw new TypeError("signUp() needs a service with accounts; use as() instead");
      const who = { user: `login:${String(++logins).padStart(64, "0")}` };
      const account = { name, password: { salt: "", key: PASSWORD_KEY }, device: "test" };
      await call(who, JSON.stringify({ $account: { sign_up: account } }));
      return caller(who);
    },

    /** @type {(user: string, profile?: Partial<Profile>) => Promise<object>} */
    async logIn(user, { isEmailVerified = false, ...rest } = {}) {
      if (!user.startsWith("openid:")) throw new TypeError("logIn() takes a user such as openid:https://id.example#7");
      const body = JSON.stringify({ logged_in: { profile: { ...rest, is_email_verified: isEmailVerified } } });
      const access = definition.loggedIn && (await call({ user: user.replace("openid:", "claims:") }, body));
      return caller({ user, isReadOnly: access === '"read_only"' });
    },

    connect: async (other = {}) => caller({ ...identities.get(other), session: String(await act("connect")) }),

    /** @param {object} connected */
    async disconnect(connected) {
      const session = identities.get(connected)?.session;
      if (!session) throw new TypeError("disconnect() takes a result of connect()");
      await act({ disconnect: session });
    },

    /** @param {Record<string, number>} time */
    async advance(time) {
      const parts = Object.entries(time).map(([unit, count]) => count * Reflect.get(UNITS_MS, unit));
      const ms = Math.round(parts.reduce((sum, part) => sum + part, 0));
      if (parts.length === 0 || !Number.isSafeInteger(ms) || ms < 0) {
        throw new TypeError(`advance() takes a time such as { minutes: 5 }, in ${Object.keys(UNITS_MS).join(", ")}`);
      }
      await act({ advance: ms });
    },

    /** @param {string} topic */
    events: async (topic) => /** @type {string[]} */ (await act({ events: topic })).map((text) => t.json.parse(text)),

    logs: () => act("logs"),

    swap: async () => void (await act("swap")),

    async runs() {
      const body = JSON.stringify({ $runs: { limit: 1_000 } });
      return Object(t.json.parse(await call({ user: "operator:workflows" }, body, true))).runs;
    },

    async fetches() {
      // A timer executes the first step of a run.
      if (hasWorkflows) await act({ advance: 0 });
      return /** @type {{ id: string, request: number[] }[]} */ (await act("fetches")).map(toFetch);
    },

    /** @type {TestService<Methods>["webhook"]} */
    async webhook(name, { method = "POST", query = {}, unsigned = false, ...content } = {}) {
      const { headers, bytes } = encodeContent(content);
      const head = { verb: method, query: String(new URLSearchParams(query)), headers, webhook: name };
      const response = await exchange(unsigned ? undefined : `webhook:test#${name}`, head, bytes);
      return { status: response.status, ...message(response.headers, response.body) };
    },

    /** @type {TestService<Methods>["fetch"]} */
    async fetch(url, { caller = {}, ...options } = {}) {
      const request = new Request(url instanceof Request ? url : new URL(url, "http://localhost"), options);
      const isWrite = request.method !== "GET" && request.method !== "HEAD";
      if (isWrite && identities.get(caller)?.isReadOnly) return new Response(READ_ONLY, { status: 403 });
      const { origin, pathname: path, search } = new URL(request.url);
      const head = { verb: request.method, origin, path, query: search.slice(1), headers: [...request.headers] };
      const { status, headers, body } = await exchange(identities.get(caller)?.user, head, await request.bytes());
      return new Response(request.method === "HEAD" || body.length === 0 ? null : body, { status, headers });
    },

    /** @type {(text: TemplateStringsArray, ...parameters: (SqlValue | boolean)[]) => Promise<object[]>} */
    async sql(text, ...parameters) {
      const $sql = { sql: text.join("?"), parameters: parameters.map(encodeValue), limit: ROWS_MAX };
      const result = Object(t.json.parse(await call({ user: "operator:sql" }, t.json.stringify({ $sql }))));
      if (result.is_cut) throw new RangeError("the result is too large; select fewer rows");
      /** @param {Json[]} row */
      const toObject = (row) => Object.fromEntries(row.map((value, at) => [result.columns[at], decodeValue(value)]));
      return result.rows.map(toObject);
    },
  };

  return {
    anonymous: caller({}),
    as: (/** @type {string} */ user) => caller({ user: user.includes(":") ? user : `certificate:test#${user}` }),
    ...Object.fromEntries(Object.entries(operations).map(([name, operation]) => [name, watched(operation)])),
  };
}

/** @type {(operation: (...args: never[]) => Promise<unknown>) => (...args: never[]) => Promise<unknown>} */
function watched(operation) {
  return (...args) => watch(async () => operation(...args));
}

/** @type {(value: SqlValue | boolean) => Json} */
function encodeValue(value) {
  if (value === undefined) throw new TypeError("undefined can't be a parameter of SQL: write `?? null` if you mean null");
  if (value instanceof Uint8Array) return { blob: value.toHex() };
  if (value === Infinity || value === -Infinity) return { real: value > 0 ? "inf" : "-inf" };
  return typeof value === "boolean" ? Number(value) : value;
}

/** @type {(value: Json) => unknown} */
function decodeValue(value) {
  const { blob, real } = Object(value);
  if (blob !== undefined) return Uint8Array.fromHex(blob);
  return real === undefined ? value : real === "inf" ? Infinity : -Infinity;
}
