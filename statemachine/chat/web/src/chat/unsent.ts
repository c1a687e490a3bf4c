// Stores the outbox of each tab. If a tab is closed before its outbox is empty, another tab adopts the entries.

import { randomName } from "../hex";
import type { Entry } from "./outbox";
import { legacyOutboxes, type Store } from "./store";

const tab = randomName();
const lockOf = (tab: string) => `chat.tab ${tab}`;
const OUTBOX = "outbox ";

/** How long other pages may take to say that they are open. */
const ANSWER_MS = 500;

// Each tab holds a Web Lock with its name, which shows the others that it is open. Only pages that were loaded over
// https: or from this machine have Web Locks. Other pages answer questions on a channel.
if (navigator.locks) void navigator.locks.request(lockOf(tab), () => new Promise(() => {}));
else {
  const channel = new BroadcastChannel(lockOf(tab));
  channel.onmessage = ({ data }) => data === "open?" && channel.postMessage("open");
}

async function isOpen(other: string) {
  if (navigator.locks) {
    const { held = [] } = await navigator.locks.query();
    return held.some(({ name }) => name === lockOf(other));
  }
  const channel = new BroadcastChannel(lockOf(other));
  const isAnswered = new Promise<boolean>((resolve) => {
    channel.onmessage = ({ data }) => data === "open" && resolve(true);
    setTimeout(() => resolve(false), ANSWER_MS);
  });
  channel.postMessage("open?");
  return isAnswered.finally(() => channel.close());
}

export const loadOutbox = (store: Store, owner = tab) => store.get<Entry[]>(OUTBOX + owner) ?? [];

export const saveOutbox = (store: Store, entries: readonly Entry[], owner = tab) => store.set(OUTBOX + owner, entries.length > 0 ? entries : undefined);

/** Passes the entries of each closed tab to `adopt`, which returns whether it has taken them. If so, removes the original. */
export async function adoptOutboxes(store: Store, adopt: (entries: Entry[]) => boolean) {
  for (const { key, tab: other } of legacyOutboxes(store.account)) {
    const stored = !(await isOpen(other)) && localStorage.getItem(key);
    if (stored && adopt(JSON.parse(stored).items.map(fromLegacy))) localStorage.removeItem(key);
  }
  for (const other of store.namesAfter(OUTBOX)) {
    // Read the entries after `isOpen`, because another tab may have adopted them meanwhile.
    if (other !== tab && !(await isOpen(other)) && adopt(loadOutbox(store, other))) saveOutbox(store, [], other);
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
