// Stores an account's drafts and outbox in the browser. They last as long as the login: in the local storage with
// "Stay logged in", and otherwise in the session storage, which survives a reload but not the tab.

import { signal } from "@preact/signals";

import { collectFiles, hasStorageFailed } from "./local-files";

const prefixOf = (account: string) => `chat.store ${account} `;
const keysOf = (storage: Storage, prefix: string) => Object.keys(storage).filter((key) => key.startsWith(prefix));

// JSON has no 64-bit integers.
const encode = (value: unknown) => JSON.stringify(value, (_, part) => (typeof part === "bigint" ? { bigint: String(part) } : part));
const decode = (text: string) => JSON.parse(text, (_, part) => (part?.bigint === undefined ? part : BigInt(part.bigint)));

/** Incremented whenever this tab or another one has changed a stored value. */
const version = signal(0);
globalThis.addEventListener?.("storage", () => (version.value += 1));

/** A map from names to JSON values. Components and computed signals that read it follow its changes. */
export class Store {
  readonly #storage: Storage;
  readonly #prefix: string;
  /** The values that the browser has rejected, by key. They last until the page is closed. */
  readonly #unsaved = new Map<string, string>();

  constructor(
    readonly account: string,
    /** Whether the values outlast the tab. */
    readonly isPersistent: boolean,
  ) {
    this.#prefix = prefixOf(account);
    this.#storage = isPersistent ? localStorage : sessionStorage;
    // An earlier login may have used the other storage.
    const other = isPersistent ? sessionStorage : localStorage;
    for (const key of keysOf(other, this.#prefix)) {
      if (this.#storage.getItem(key) === null && this.#write(key, other.getItem(key)!)) other.removeItem(key);
    }
  }

  get<T>(name: string): T | undefined {
    void version.value;
    const key = this.#prefix + name;
    const text = this.#unsaved.get(key) ?? this.#storage.getItem(key);
    return text === null ? undefined : decode(text);
  }

  /** Sets a value, or removes it if `value` is undefined. Returns false if the browser has rejected the value. */
  set(name: string, value: unknown): boolean {
    const key = this.#prefix + name;
    this.#unsaved.delete(key);
    if (value === undefined) this.#storage.removeItem(key);
    const isSaved = value === undefined || this.#write(key, encode(value));
    version.value = version.peek() + 1;
    return isSaved;
  }

  /** Returns the rest of each name that begins with `prefix`. */
  namesAfter(prefix: string): string[] {
    void version.value;
    const start = this.#prefix + prefix;
    const keys = new Set([...Object.keys(this.#storage), ...this.#unsaved.keys()]);
    return [...keys].filter((key) => key.startsWith(start)).map((key) => key.slice(start.length));
  }

  #write(key: string, text: string) {
    try {
      this.#storage.setItem(key, text);
      return true;
    } catch {
      this.#unsaved.set(key, text);
      hasStorageFailed.value = true;
      return false;
    }
  }
}

/** Lists the drafts that release 0.8 has stored: `chat.draft ACCOUNT PLACE`, with a plain text. */
export function legacyDrafts(account: string) {
  const prefix = `chat.draft ${account} `;
  return keysOf(localStorage, prefix).map((key) => ({ key, place: key.slice(prefix.length) }));
}

/** Lists the outboxes that release 0.8 has stored: `chat.unsent TAB ACCOUNT`. */
export const legacyOutboxes = (account: string) =>
  keysOf(localStorage, "chat.unsent ")
    .map((key) => ({ key, tab: key.split(" ")[1] }))
    .filter(({ key, tab }) => key === `chat.unsent ${tab} ${account}`);

/** Deletes an account's drafts, outboxes and their files from this browser. */
export function eraseStore(account: string) {
  for (const storage of [localStorage, sessionStorage]) for (const key of keysOf(storage, prefixOf(account))) storage.removeItem(key);
  for (const { key } of [...legacyDrafts(account), ...legacyOutboxes(account)]) localStorage.removeItem(key);
  void collectFiles();
}
