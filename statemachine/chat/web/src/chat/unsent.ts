// Stores unacknowledged messages in the browser. If a page is closed before they are sent, the next page sends them.

import { randomName } from "../hex";
import type { Outgoing } from "./outbox";

const tab = randomName();
const lockOf = (tab: string) => `chat.tab ${tab}`;
const keyOf = (account: string, tab: string) => `chat.unsent ${tab} ${account}`;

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

export function storeUnsent(account: string, items: readonly Outgoing[]) {
  if (items.length === 0) localStorage.removeItem(keyOf(account, tab));
  else localStorage.setItem(keyOf(account, tab), JSON.stringify({ items: items.map(toText) }));
}

/** Removes and returns the unsent messages of closed pages. */
export async function takeUnsent(account: string): Promise<Outgoing[]> {
  const taken: Outgoing[] = [];
  for (const key of Object.keys(localStorage)) {
    const [kind, other] = key.split(" ", 2);
    if (kind !== "chat.unsent" || other === tab || key !== keyOf(account, other)) continue;
    if (await isOpen(other)) continue;
    const stored = localStorage.getItem(key); // Another page may have taken them meanwhile.
    localStorage.removeItem(key);
    if (stored) taken.push(...(JSON.parse(stored).items as Record<string, string>[]).map(fromText));
  }
  return taken;
}

/** Converts all fields to strings, because JSON has no 64-bit integers. */
function toText({ lineage, conversation, replyTo, sentAfter = 0n, session = "", file, time, ...texts }: Outgoing): Record<string, string> {
  return {
    ...{ key: texts.key, to: texts.to, text: texts.text, session, file: file?.name ?? "", time: String(time) },
    ...{ conversation: String(conversation), sentAfter: String(sentAfter), lineage: String(lineage ?? "") },
    ...{ quoted: String(replyTo?.messageId ?? ""), quotedFrom: replyTo?.from ?? "", quotedText: replyTo?.text ?? "" },
  };
}

function fromText({ key, to, text, session, file, ...stored }: Record<string, string>): Outgoing {
  const { quoted, quotedFrom, quotedText, lineage } = stored;
  return {
    ...{ key, to, text, session: session || undefined, time: Number(stored.time) },
    ...{ conversation: BigInt(stored.conversation), sentAfter: BigInt(stored.sentAfter), lineage: lineage ? BigInt(lineage) : undefined },
    replyTo: quoted ? { messageId: BigInt(quoted), from: quotedFrom, text: quotedText } : undefined,
    error: file ? `${file} wasn't sent before the page was closed. Please choose it again.` : undefined,
  };
}
