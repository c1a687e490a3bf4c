// Stores the outbox of each tab. If a tab is closed before its outbox is empty, another tab adopts the entries.

import { randomName } from "../hex";
import type { Entry } from "./outbox";
import { legacyOutboxes, type Store } from "./store";
import { claim, hasWebLocks, holdLock, tryLock } from "./tab-locks";

const tab = randomName();
const OUTBOX = "outbox ";
/** Key in the session storage for the name of the tab whose page is open. */
const OPEN_TAB = "chat.tab";

/** The lock that a tab holds while its page is open. */
const tabLock = (tab: string) => `chat.tab ${tab}`;
/** The lock that a tab holds while it runs or adopts the outbox of `owner`. */
const outboxLock = ({ account }: Store, owner: string) => `chat.outbox ${owner} ${account}`;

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

/** Keeps other tabs from adopting this tab's outbox, until the returned function is called. */
export const holdOutbox = (store: Store) => holdLock(outboxLock(store, tab));

export const loadOutbox = (store: Store, owner = tab) => store.get<Entry[]>(OUTBOX + owner) ?? [];

export const saveOutbox = (store: Store, entries: readonly Entry[], owner = tab) => store.set(OUTBOX + owner, entries.length > 0 ? entries : undefined);

/** Whether any tab has a change that isn't acknowledged yet, other than a read mark. */
export const hasUnsent = (store: Store) => store.namesAfter(OUTBOX).some((owner) => loadOutbox(store, owner).some(({ change }) => change.kind !== "readUpTo"));

/** Passes the entries of each outbox that no tab runs to `adopt`, which returns whether it has taken them. If so, removes the original. */
export async function adoptOutboxes(store: Store, adopt: (entries: Entry[]) => boolean) {
  for (const { key, tab: other } of legacyOutboxes(store.account)) {
    const stored = (await tryLock(tabLock(other))) && localStorage.getItem(key);
    if (stored && adopt(JSON.parse(stored).items.map(fromLegacy))) localStorage.removeItem(key);
  }
  for (const other of store.namesAfter(OUTBOX)) {
    if (other === tab || !(await tryLock(outboxLock(store, other)))) continue;
    // Without Web Locks, `tryLock` can succeed in two tabs. Only the tab that claims an entry gets it as released.
    const nameOf = ({ key }: Entry) => `${other} ${key}`;
    const claimed = hasWebLocks() ? undefined : await claim(loadOutbox(store, other).filter(({ isReleased }) => isReleased).map(nameOf));
    // Read the entries after all waits, because another tab may have adopted them meanwhile.
    const entries = loadOutbox(store, other).map((entry) => (!claimed || claimed.includes(nameOf(entry)) ? entry : { ...entry, isReleased: false }));
    if (adopt(entries)) saveOutbox(store, [], other);
  }
}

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
