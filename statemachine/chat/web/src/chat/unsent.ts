// Stores the outbox of each tab. If a tab is closed before its outbox is empty, another tab adopts the entries.
//
// A stored outbox may be stale: each tab caches the storage, and a crash of the browser loses the last writes. So it is
// trusted only if its tab has released it, and only by the one tab that redeems its ticket. Every other adoption marks
// the entries with `isUnknown`. Locks only keep tabs from adopting needlessly: no change is sent twice if they fail.
//
// The storage has no atomic "read and remove". So each save uses a new name, `ID#VERSION`, and an adopting tab removes
// only the version that it has read, not an entry that the outbox's tab has added meanwhile.

import { randomName } from "../hex";
import { isReadMark } from "./change";
import type { Entry } from "./outbox";
import { legacyOutboxes, type Store } from "./store";
import { holdLock, tryLock } from "./tab-locks";
import { issueTicket, redeemTicket } from "./tickets";

const tab = randomName();
const OUTBOX = "outbox ";
/** Suffix of the name of an outbox that its tab has stopped sending. Such an outbox is never written again. */
const RELEASED = " released";
/** Key in the session storage for the name of the tab whose page is open. */
const OPEN_TAB = "chat.tab";

/** Returns the part of an outbox's name that all its versions share. */
const withoutVersion = (name: string): string => name.split("#")[0];

/** The lock that a tab holds while its page is open. */
const tabLock = (tab: string) => `chat.tab ${tab}`;
/** The lock that a tab holds while it runs or adopts the outbox `name`. */
const outboxLock = ({ account }: Store, name: string) => `chat.outbox ${withoutVersion(name)} ${account}`;

holdLock(tabLock(tab));

/**
 * Removes the outboxes from the session storage if this tab is a duplicate, because the original tab sends them. Call it
 * once, before the login. A page that has ended has removed `OPEN_TAB`, or, after a crash, has no lock.
 */
export async function dropCopiedOutboxes() {
  const original = sessionStorage.getItem(OPEN_TAB);
  if (original && !(await tryLock(tabLock(original)))) {
    for (const key of Object.keys(sessionStorage)) if (/^chat\.store \S+ outbox /.test(key)) sessionStorage.removeItem(key);
  }
  sessionStorage.setItem(OPEN_TAB, tab);
  addEventListener("pagehide", () => sessionStorage.removeItem(OPEN_TAB));
}

const load = (store: Store, name: string): Entry[] => store.get<Entry[]>(OUTBOX + name) ?? [];

/** Returns false if the browser has rejected the write. */
const save = (store: Store, name: string, entries: readonly Entry[]): boolean => store.set(OUTBOX + name, entries.length > 0 ? entries : undefined);

/** Whether any tab has a change that isn't acknowledged yet, other than a read mark. */
export const hasUnsent = (store: Store) => store.namesAfter(OUTBOX).some((name) => load(store, name).some(({ change }) => change.kind !== "readUpTo"));

/**
 * Calls `adopt` whenever this tab is visible and another tab may have released an outbox, until `signal` aborts. A hidden
 * tab isn't called, so that a tab that is being reloaded gets its own entries back, and its user still sees them.
 */
export function watchReleases(adopt: () => void, signal: AbortSignal): void {
  const adoptIfVisible = (): void => void (globalThis.document?.hidden || adopt());
  addEventListener("storage", ({ key, newValue }) => key?.endsWith(RELEASED) && newValue !== null && adoptIfVisible(), { signal });
  addEventListener("visibilitychange", adoptIfVisible, { signal });
}

/** The stored entries of one `Outbox`. It begins empty, and gets earlier entries only by adoption, even in the same tab. */
export class StoredOutbox {
  #name = randomName();
  #version = 0;
  readonly #releaseLock: () => void;

  constructor(private readonly store: Store) {
    this.#releaseLock = holdLock(outboxLock(store, this.#name));
    // Issue it now, because a page that is closing can't wait for IndexedDB.
    issueTicket(this.#name + RELEASED);
  }

  load(): Entry[] {
    return load(this.store, this.#name);
  }

  save(entries: readonly Entry[]): void {
    const next = `${withoutVersion(this.#name)}#${++this.#version}`;
    // If the storage is too full for a second copy, overwrite the present version.
    if (!this.#moveTo(next, entries)) save(this.store, this.#name, entries);
  }

  /** Hands the stored entries over to the next outbox. Afterwards, the caller must neither save nor number an entry. */
  release(): void {
    this.#moveTo(withoutVersion(this.#name) + RELEASED, this.load());
    this.#releaseLock();
  }

  /** Passes the entries of each outbox that no tab runs to `adopt`, which returns whether it has taken them. If so, removes the original. */
  async adoptOthers(adopt: (entries: Entry[]) => boolean): Promise<void> {
    const { store } = this;
    for (const { key, tab: other } of legacyOutboxes(store.account)) {
      const stored = (await tryLock(tabLock(other))) && localStorage.getItem(key);
      if (stored && adopt(JSON.parse(stored).items.map(fromLegacy).map(asUnknown))) localStorage.removeItem(key);
    }
    await this.#adoptEach(store.namesAfter(OUTBOX), adopt);
  }

  /**
   * Like `adoptOthers`, but only for released outboxes. Just after a release, this tab's cache of the storage may still
   * have the outbox's previous version, whose entries would be adopted a second time.
   */
  adoptReleased(adopt: (entries: Entry[]) => boolean): Promise<void> {
    return this.#adoptEach(this.store.namesAfter(OUTBOX).filter((name) => name.endsWith(RELEASED)), adopt);
  }

  async #adoptEach(names: readonly string[], adopt: (entries: Entry[]) => boolean): Promise<void> {
    const { store } = this;
    for (const name of names) {
      if (withoutVersion(name) === withoutVersion(this.#name) || !(await tryLock(outboxLock(store, name)))) continue;
      const isTrusted = name.endsWith(RELEASED) && (await redeemTicket(name));
      // Read the entries after all waits, because another tab may have adopted them meanwhile.
      const entries = load(store, name);
      if (adopt(isTrusted ? entries : entries.map(asUnknown))) save(store, name, []);
    }
  }

  /** Stores `entries` as `name`, and removes the previous version. Returns false, and keeps that version, if the browser rejects the write. */
  #moveTo(name: string, entries: readonly Entry[]): boolean {
    const isSaved = save(this.store, name, entries);
    save(this.store, isSaved ? this.#name : name, []);
    if (isSaved) this.#name = name;
    return isSaved;
  }
}

const asUnknown = (entry: Entry): Entry => (isReadMark(entry.change) ? entry : { ...entry, isUnknown: true });

/** Converts a message that release 0.8 has stored. It has only the name of a file. */
function fromLegacy({ key, to, text, file, session, quoted, lineage, ...stored }: Record<string, string>): Entry {
  const id = BigInt(stored.conversation);
  const replyTo = quoted ? { messageId: BigInt(quoted), from: stored.quotedFrom, text: stored.quotedText } : undefined;
  return {
    key,
    change: { kind: "post", text, replyTo, file: file ? { key, name: file, type: "", size: 0 } : undefined },
    place: { id, name: to, isGroup: id ? undefined : false },
    lineage: lineage ? BigInt(lineage) : undefined,
    session: session || undefined,
    sentAfter: BigInt(stored.sentAfter),
  };
}
