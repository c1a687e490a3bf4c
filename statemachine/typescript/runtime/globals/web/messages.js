// `Request` and `Response` of the Fetch standard, with whole bodies. The log has no streams, so what needs one throws.

import { native } from "../../native.js";
import { URL, URLSearchParams } from "../url.js";
import { AbortSignal } from "./events.js";
import { Blob, FormData, bytesOf, decodeMultipart, encodeMultipart } from "./forms.js";
import { Headers, setReceived } from "./headers.js";

/** @typedef {{timeoutMs?: number, secretsIn?: string[]}} Settings */
/**
 * @typedef {Settings & {method?: string, headers?: unknown, body?: unknown, signal?: AbortSignal, redirect?: string,
 *   credentials?: string}} RequestOptions
 */

/** @type {() => never} */
function refuseStream() {
  throw new TypeError("a service has no streams: send and read whole texts or bytes, and turn `stream` off");
}

/** The property with the content of a `body`, so that another message can be made of it. */
const CONTENT = Symbol("content");

/** The `body` of a message, whose only chunk is the whole content. Libraries cancel it before they try again. */
const STREAM = Object.freeze({
  locked: false,
  cancel: async () => {},
  /** @this {{[CONTENT]: string | Uint8Array}} */
  getReader() {
    const content = this[CONTENT];
    const chunks = content.length > 0 ? [typeof content === "string" ? native.encodeUtf8(content) : content] : [];
    const read = async () => ({ done: chunks.length === 0, value: chunks.pop() });
    return { read, cancel: async () => void chunks.pop(), releaseLock() {} };
  },
  pipeThrough: refuseStream,
  pipeTo: refuseStream,
  tee: refuseStream,
  /** @this {{getReader: () => {read: unknown}}} */
  [Symbol.asyncIterator]() {
    return { next: this.getReader().read, return: async () => ({ done: true }) };
  },
});

/** The last URL of a request, and its normal form. Each replay makes all past requests again, often to one URL. */
let last = { url: "a:", normal: "a:" };

/** @type {(url: string) => string} */
function normalUrl(url) {
  if (url !== last.url) last = { url, normal: new URL(url).toString() };
  return last.normal;
}

/** Returns the body of a message without using it up. @type {(message: Message) => string | Uint8Array | null} */
export let contentOf;
/** Returns the signal that a request was given. @type {(request: Request) => AbortSignal | undefined} */
export let signalOf;

class Message {
  /** @type {string | Uint8Array | null} */
  #content = null;
  bodyUsed = false;
  url = "";

  static {
    contentOf = (message) => message.#content;
  }

  /**
   * @param {unknown} body
   * @param {unknown} headers
   * @param {boolean} keepsHeaders Whether the body must not add its `content-type`.
   */
  constructor(body, headers, keepsHeaders) {
    this.headers = new Headers(headers);
    if (body === undefined || body === null) return;
    /** @type {string | undefined} */
    let type;
    if (typeof body === "string") {
      this.#content = body;
      type = "text/plain;charset=UTF-8";
    } else if (body instanceof ArrayBuffer) this.#content = new Uint8Array(body).slice();
    else if (ArrayBuffer.isView(body))
      this.#content = new Uint8Array(body.buffer, body.byteOffset, body.byteLength).slice();
    else if (CONTENT in Object(body)) this.#content = Object(body)[CONTENT];
    else if (body instanceof Blob) [this.#content, type] = [bytesOf(body).slice(), body.type];
    else if (body instanceof FormData) [this.#content, type] = encodeMultipart(body);
    else if (Symbol.asyncIterator in Object(body)) refuseStream();
    else {
      this.#content = String(body);
      type = `${body instanceof URLSearchParams ? "application/x-www-form-urlencoded" : "text/plain"};charset=UTF-8`;
    }
    if (type && !keepsHeaders && !this.headers.has("content-type")) this.headers.set("content-type", type);
  }

  /** Keeps the fields out of JSON, as in browsers: the headers and the URL may have credentials. */
  toJSON() {
    return {};
  }

  get body() {
    return this.#content === null ? null : Object.create(STREAM, { [CONTENT]: { value: this.#content } });
  }

  #use() {
    if (this.bodyUsed) throw new TypeError("the body has already been read");
    this.bodyUsed = this.#content !== null;
    return this.#content ?? "";
  }

  async text() {
    const content = this.#use();
    const text = typeof content === "string" ? content : native.decodeUtf8(content, false);
    return text[0] === "\ufeff" ? text.slice(1) : text;
  }

  async json() {
    return JSON.parse(await this.text());
  }

  async bytes() {
    const content = this.#use();
    return typeof content === "string" ? native.encodeUtf8(content) : content;
  }

  async arrayBuffer() {
    return (await this.bytes()).buffer;
  }

  async blob() {
    return new Blob([this.#use()], { type: this.headers.get("content-type") ?? "" });
  }

  async formData() {
    const type = this.headers.get("content-type") ?? "";
    if (/^multipart\/form-data\s*(;|$)/i.test(type)) return decodeMultipart(type, await this.bytes());
    if (!/^application\/x-www-form-urlencoded\s*(;|$)/i.test(type))
      throw new TypeError(`a body of the type ${JSON.stringify(type)} is no form`);
    const form = new FormData();
    for (const [name, value] of new URLSearchParams(`?${await this.text()}`)) form.append(name, value);
    return form;
  }
}

/**
 * Makes a request of what a node has checked and normalised.
 * @type {(received: {0: string, 1: string, 2: string, 3: Uint8Array | null}) => Request}
 */
export function receivedRequest({ 0: method, 1: url, 2: headerLines, 3: content }) {
  last = { url, normal: url };
  const request = new Request(url, { method, body: content && { [CONTENT]: content } });
  setReceived(request.headers, headerLines);
  return request;
}

export class Request extends Message {
  /** @type {AbortSignal | undefined} */
  #signal;

  static {
    signalOf = (request) => request.#signal;
  }

  /**
   * @param {unknown} input
   * @param {RequestOptions | null} [options]
   */
  constructor(input, options) {
    /** @type {Request | undefined} */
    const model = input instanceof Request ? input : undefined;
    const {
      method = model?.method ?? "GET",
      headers = model?.headers,
      body,
      signal,
      redirect = model?.redirect ?? "follow",
      credentials = model?.credentials ?? "same-origin",
    } = options ?? {};
    super(body ?? (model && contentOf(model)), headers, false);
    /** @type {string} */
    const url = model?.url ?? String(input);
    // `URL` would encode a placeholder, and the node parses the URL anyway.
    this.url = url.includes("{secret:") ? url : normalUrl(url);
    /** @type {string} */
    this.method = method.toUpperCase();
    /** @type {string} */
    this.redirect = redirect;
    /** Has no effect, as a node keeps no cookies. @type {string} */
    this.credentials = credentials;
    this.#signal = signal ?? model?.signal;
    const { timeoutMs, secretsIn } = model ? { ...model.settings, ...options } : (options ?? {});
    /** @type {Settings} */
    this.settings = { timeoutMs, secretsIn };
    if (contentOf(this) !== null && (this.method === "GET" || this.method === "HEAD"))
      throw new TypeError("GET and HEAD can't have a body");
  }

  get signal() {
    return (this.#signal ??= new AbortSignal());
  }

  clone() {
    return new Request(this);
  }
}

export class Response extends Message {
  /**
   * @param {unknown} [body]
   * @param {{status?: number, statusText?: string, headers?: unknown}} [options]
   */
  constructor(body, { status = 200, statusText = "", headers } = {}, isReceived = false) {
    const isEmpty = status === 204 || status === 205 || status === 304;
    if (!isReceived && !(status >= 200 && status <= 599)) throw new RangeError("a status must be from 200 to 599");
    if (!isReceived && isEmpty && body !== undefined && body !== null)
      throw new TypeError(`a response with status ${status} can't have a body`);
    super(isEmpty ? null : body, headers, isReceived);
    this.status = status;
    this.statusText = statusText;
    this.ok = status >= 200 && status < 300;
  }

  get type() {
    return this.url ? "basic" : "default";
  }

  get redirected() {
    if (this.url) throw new TypeError("the node doesn't tell whether it has followed a redirect");
    return false;
  }

  /** @type {(value: unknown, options?: object) => Response} */
  static json(value, options) {
    const json = JSON.stringify(value);
    if (json === undefined) throw new TypeError("the value of Response.json() has no JSON");
    const response = new Response(json, options, true);
    if (options === undefined) setReceived(response.headers, "content-type:application/json");
    else if (!response.headers.has("content-type")) response.headers.set("content-type", "application/json");
    return response;
  }

  /** @type {(url: string, status?: number) => Response} */
  static redirect(url, status = 302) {
    if (![301, 302, 303, 307, 308].includes(status)) throw new RangeError(`${status} is no status of a redirect`);
    return new Response(null, { status, headers: { location: new URL(url) } });
  }

  clone() {
    if (this.bodyUsed) throw new TypeError("the body has already been read");
    return Object.assign(new Response(contentOf(this), this, true), { url: this.url });
  }
}
