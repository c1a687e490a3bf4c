// The addresses of the nodes, and the failover of calls between them.

import { signal } from "@preact/signals";

import { BASE } from "../address";
import { CallError, type Node, nodeAt } from "./calls";

const DELAY_MIN_MS = 50;
const DELAY_MAX_MS = 2_000;
/** How long a node first tries to execute a call, before it returns an error. It is longer than an election. */
const ANSWER_MS = 6_000;
/** That time doubles whenever a node has used it up, since the cluster may be slow. Nodes allow no more than this. */
const ANSWER_MAX_MS = 60_000;

/** URL of the node that has served this page. During development, Vite serves the page, and VITE_NODE names a node. */
const HOME: string = import.meta.env.VITE_NODE ?? BASE.slice(0, -1);

/** Key in the local storage for the addresses that a node has sent last. */
const ADDRESSES_KEY = "chat.nodes";

/** URLs of the nodes that this page can reach. The first one has served the page. */
const reachable = [HOME];
const probed = new Set(reachable);
let current = HOME;

/** The last error while no node responds. Empty if calls succeed. */
export const trouble = signal("");
/** Why all nodes refuse this page. Empty if they don't. */
export const refusal = signal("");

/** Returns the URL of the node for the next call. */
export const currentNode = () => current;

/**
 * Returns the URL of a node for a long-lived stream. Browsers open only six connections to a node without TLS, over all
 * tabs. So streams use other nodes than the page's own if possible, to leave its connections to calls. `failed` is a
 * node to avoid.
 */
export function nodeForStream(failed?: string) {
  const others = reachable.filter((address) => address !== failed && address !== HOME);
  return others[Math.floor(Math.random() * others.length)] ?? current;
}

/** Switches from this node to the next one, unless another call has done so already. */
export function leave(address: string) {
  if (address === current) current = reachable[(reachable.indexOf(address) + 1) % reachable.length];
}

/**
 * Adds the addresses that a node has sent, if the page can reach them. Behind a proxy it can't, so this checks each
 * one.
 */
export function learn(addresses: string[]) {
  localStorage.setItem(ADDRESSES_KEY, JSON.stringify(addresses));
  const scheme = new URL(HOME).protocol;
  for (const address of addresses.map((address) => `${scheme}//${address}`)) {
    if (probed.has(address)) continue;
    probed.add(address);
    nodeAt(address)
      .describeApplication({})
      .then(
        () => void reachable.push(address),
        () => probed.delete(address),
      );
  }
}

// The page's own node may be dead, if the service worker has loaded the page from another one.
learn(JSON.parse(localStorage.getItem(ADDRESSES_KEY) ?? "[]"));

export const pause = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Sends a call to one node after the other until one responds, or until `patienceMs` have passed. Throws a `CallError`
 * then, or if a node returns an error for which a retry is useless, or if all nodes refuse this page.
 */
export async function call<T>(
  ask: (node: Node, options: { headers: HeadersInit }) => Promise<T>,
  patienceMs = Infinity,
): Promise<T> {
  const end = Date.now() + patienceMs;
  let [refusals, answerMs] = [0, Math.min(ANSWER_MS, patienceMs)];
  for (let delay = DELAY_MIN_MS; ; delay = Math.min(delay * 2, DELAY_MAX_MS)) {
    const [address, began] = [current, Date.now()];
    // This limits the execution. `timeoutMs` of connect-web would also limit the transfer.
    const headers = { "grpc-timeout": `${answerMs}m` };
    try {
      const answer = await ask(nodeAt(address), { headers });
      trouble.value = refusal.value = "";
      return answer;
    } catch (error) {
      const failure = CallError.of(error);
      refusals = failure.isRefusal ? refusals + 1 : 0;
      if (refusals >= reachable.length) refusal.value = failure.message;
      // Another node may admit this page, for example while the operator changes the nodes' configuration.
      const isFinal = failure.isRefusal ? refusals >= reachable.length : !failure.isTemporary;
      if (isFinal) throw failure;
      leave(address);
      if (Date.now() + delay > end) throw failure;
      const wasSlow = failure.reason !== "" && Date.now() - began > answerMs * 0.8;
      if (wasSlow) answerMs = Math.min(answerMs * 2, ANSWER_MAX_MS, end - Date.now());
      if (delay > DELAY_MIN_MS * 8) trouble.value = failure.message;
    }
    await pause(delay * (0.5 + Math.random()));
  }
}
