// The globals that a service has besides those of the language. The editor flags all others, such as `setInterval`
// and `process`: use the context of a method instead.

/** Writes lines that `replicator logs` and `replicator dev` show, also if the call is later undone. */
declare const console: {
  log(...values: unknown[]): void;
  info(...values: unknown[]): void;
  debug(...values: unknown[]): void;
  warn(...values: unknown[]): void;
  error(...values: unknown[]): void;
  trace(...values: unknown[]): void;
  group(...values: unknown[]): void;
  groupCollapsed(...values: unknown[]): void;
  groupEnd(): void;
  dir(value: unknown): void;
  table(rows: unknown): void;
  assert(condition: unknown, ...values: unknown[]): void;
};

declare const crypto: {
  /** Returns an id that nobody can guess, and that is equal on all replicas. Not for queries. */
  randomUUID(): `${string}-${string}-${string}-${string}-${string}`;
  /** Fills an array with numbers that nobody can guess, and that are equal on all replicas. Not for queries. */
  getRandomValues<T extends ArrayBufferView>(array: T): T;
  readonly subtle: SubtleCrypto;
};

/** Hashes and signatures: HMAC, ECDSA with P-256 or P-384, and Ed25519. RSA only verifies. */
interface SubtleCrypto {
  digest(hash: AlgorithmIdentifier, data: BufferSource): Promise<ArrayBuffer>;
  sign(algorithm: AlgorithmIdentifier, key: CryptoKey, data: BufferSource): Promise<ArrayBuffer>;
  verify(algorithm: AlgorithmIdentifier, key: CryptoKey, signature: BufferSource, data: BufferSource): Promise<boolean>;
  importKey(
    format: KeyFormat,
    key: BufferSource | JsonWebKey,
    algorithm: AlgorithmIdentifier,
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKey>;
  exportKey(format: "jwk", key: CryptoKey): Promise<JsonWebKey>;
  exportKey(format: Exclude<KeyFormat, "jwk">, key: CryptoKey): Promise<ArrayBuffer>;
  /** Not for queries. The key comes from the log's random numbers, so whoever has the log can compute it. */
  generateKey(
    algorithm: Algorithm & { name: "HMAC" },
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKey>;
  generateKey(
    algorithm: AlgorithmIdentifier,
    extractable: boolean,
    usages: readonly KeyUsage[],
  ): Promise<CryptoKeyPair>;
}

type AlgorithmIdentifier = string | Algorithm;
type BufferSource = ArrayBuffer | ArrayBufferView;
type KeyFormat = "jwk" | "pkcs8" | "raw" | "spki";
type KeyUsage = "sign" | "verify";

interface Algorithm {
  name: string;
  hash?: AlgorithmIdentifier;
  namedCurve?: string;
  length?: number;
  saltLength?: number;
}

interface JsonWebKey extends Partial<
  Record<"kty" | "alg" | "use" | "crv" | "x" | "y" | "d" | "n" | "e" | "k", string>
> {
  key_ops?: string[];
  ext?: boolean;
}

declare class CryptoKey {
  private constructor();
  readonly type: "secret" | "public" | "private";
  readonly algorithm: Algorithm;
  readonly extractable: boolean;
  readonly usages: KeyUsage[];
}

interface CryptoKeyPair {
  publicKey: CryptoKey;
  privateKey: CryptoKey;
}

declare function atob(base64: string): string;
declare function btoa(bytes: string): string;
declare function queueMicrotask(job: () => void): void;
declare function structuredClone<T>(value: T, options?: { transfer?: ArrayBuffer[] }): T;

declare class DOMException extends Error {
  constructor(message?: string, name?: string);
  readonly code: number;
}

declare class TextEncoder {
  readonly encoding: "utf-8";
  encode(text?: string): Uint8Array;
  encodeInto(text: string, target: Uint8Array): { read: number; written: number };
}

declare class TextDecoder {
  /** Reads UTF-8, UTF-16 or Windows-1252 (`latin1`). */
  constructor(label?: string, options?: { fatal?: boolean; ignoreBOM?: boolean });
  readonly encoding: string;
  readonly fatal: boolean;
  readonly ignoreBOM: boolean;
  decode(bytes?: ArrayBufferLike | ArrayBufferView, options?: { stream?: boolean }): string;
}

declare class URL {
  constructor(url: string | URL, base?: string | URL);
  static canParse(url: string | URL, base?: string | URL): boolean;
  static parse(url: string | URL, base?: string | URL): URL | null;
  href: string;
  readonly origin: string;
  protocol: string;
  username: string;
  password: string;
  host: string;
  hostname: string;
  port: string;
  pathname: string;
  search: string;
  readonly searchParams: URLSearchParams;
  hash: string;
  toJSON(): string;
}

declare class URLSearchParams {
  constructor(init?: string | Record<string, string> | Iterable<readonly string[]>);
  readonly size: number;
  append(name: string, value: string): void;
  delete(name: string, value?: string): void;
  get(name: string): string | null;
  getAll(name: string): string[];
  has(name: string, value?: string): boolean;
  set(name: string, value: string): void;
  sort(): void;
  forEach(visit: (value: string, name: string, all: URLSearchParams) => void, self?: unknown): void;
  entries(): IterableIterator<[string, string]>;
  keys(): IterableIterator<string>;
  values(): IterableIterator<string>;
  [Symbol.iterator](): IterableIterator<[string, string]>;
}

// Conversions of ECMAScript 2026, which the library of TypeScript 5 lacks.

interface Uint8Array {
  toBase64(options?: { alphabet?: "base64" | "base64url"; omitPadding?: boolean }): string;
  toHex(): string;
}

interface Uint8ArrayConstructor {
  fromBase64(text: string, options?: { alphabet?: "base64" | "base64url" }): Uint8Array;
  fromHex(text: string): Uint8Array;
}

// `fetch` and the timeouts work only within a workflow. Other calls use `cx.fetch` and `cx.after`.

declare function fetch(url: string | URL | Request, options?: RequestInit): Promise<Response>;
declare function setTimeout<A extends unknown[]>(callback: (...args: A) => void, ms?: number, ...args: A): number;
declare function clearTimeout(timeout: number | undefined): void;

type HeadersInit = Record<string, string> | Iterable<readonly string[]>;
type BodyInit = string | URLSearchParams | ArrayBuffer | ArrayBufferView | Blob | FormData;

interface RequestInit {
  method?: string;
  headers?: HeadersInit;
  body?: BodyInit | null;
  /** Once the request has begun, this aborts only GET and HEAD. */
  signal?: AbortSignal | null;
  /** As for `cx.fetch`, like `secretsIn`. */
  timeoutMs?: number;
  secretsIn?: string[];
}

declare class Headers {
  constructor(headers?: HeadersInit);
  get(name: string): string | null;
  getSetCookie(): string[];
  has(name: string): boolean;
  set(name: string, value: string): void;
  append(name: string, value: string): void;
  delete(name: string): void;
  forEach(callback: (value: string, name: string, headers: Headers) => void): void;
  keys(): IterableIterator<string>;
  values(): IterableIterator<string>;
  entries(): IterableIterator<[string, string]>;
  [Symbol.iterator](): IterableIterator<[string, string]>;
}

declare class Blob {
  constructor(parts?: (string | ArrayBuffer | ArrayBufferView | Blob)[], options?: { type?: string });
  readonly size: number;
  readonly type: string;
  slice(start?: number, end?: number, type?: string): Blob;
  text(): Promise<string>;
  bytes(): Promise<Uint8Array>;
  arrayBuffer(): Promise<ArrayBuffer>;
}

declare class File extends Blob {
  constructor(
    parts: (string | ArrayBuffer | ArrayBufferView | Blob)[],
    name: string,
    options?: { type?: string; lastModified?: number },
  );
  readonly name: string;
  readonly lastModified: number;
}

declare class FormData {
  get(name: string): string | File | null;
  getAll(name: string): (string | File)[];
  has(name: string): boolean;
  set(name: string, value: string | Blob, fileName?: string): void;
  append(name: string, value: string | Blob, fileName?: string): void;
  delete(name: string): void;
  forEach(callback: (value: string | File, name: string, form: FormData) => void): void;
  keys(): IterableIterator<string>;
  values(): IterableIterator<string | File>;
  entries(): IterableIterator<[string, string | File]>;
  [Symbol.iterator](): IterableIterator<[string, string | File]>;
}

declare abstract class HttpMessage {
  readonly url: string;
  readonly headers: Headers;
  readonly bodyUsed: boolean;
  text(): Promise<string>;
  json(): Promise<ReturnType<typeof JSON.parse>>;
  bytes(): Promise<Uint8Array>;
  arrayBuffer(): Promise<ArrayBuffer>;
  blob(): Promise<Blob>;
  formData(): Promise<FormData>;
  clone(): this;
}

declare class Request extends HttpMessage {
  constructor(url: string | URL | Request, options?: RequestInit);
  readonly method: string;
  readonly signal: AbortSignal;
}

declare class Response extends HttpMessage {
  constructor(body?: BodyInit | null, options?: { status?: number; statusText?: string; headers?: HeadersInit });
  static json(value: unknown, options?: { status?: number; headers?: HeadersInit }): Response;
  static redirect(url: string | URL, status?: number): Response;
  readonly ok: boolean;
  readonly status: number;
  /** Empty in the answer to `fetch`, as with HTTP/2. */
  readonly statusText: string;
}

declare class AbortSignal {
  static timeout(ms: number): AbortSignal;
  static any(signals: AbortSignal[]): AbortSignal;
  readonly aborted: boolean;
  readonly reason: unknown;
  throwIfAborted(): void;
  addEventListener(type: "abort", listener: () => void, options?: { once?: boolean }): void;
  removeEventListener(type: "abort", listener: () => void): void;
}

declare class AbortController {
  readonly signal: AbortSignal;
  abort(reason?: unknown): void;
}
