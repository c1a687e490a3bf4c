import { signal } from "@preact/signals";

import { loadText } from "../api";
import { type Advice, adviceFor, readAdvice } from "./advice";
import { faults } from "./live";
import { nameOf, type NodeStatus, type Sample, type SilentNode, stateOf } from "./status";

const advice = signal<ReturnType<typeof readAdvice>>([]);
void loadText("api/trouble.md").then((page) => (advice.value = readAdvice(page)), () => {});

/** Returns the advice of docs/operations/trouble.md for a message, or else for a node's state. */
export const adviceOn = (message: string, state = "") => adviceFor(advice.value, state, message);

/** The nodes that need attention, with the advice of docs/operations/trouble.md. */
export function Troubles({ now }: { now: Sample }) {
  const troubles = findTroubles(now);
  return (
    <section class={troubles.size > 0 ? "troubles" : ""} aria-label="What to do">
      <h2>What to do</h2>
      {troubles.size === 0 && <p class="hint">Nothing.</p>}
      {[...troubles].map(([{ meaning, todo }, { names, what }]) => (
        <div key={meaning}>
          <h3>
            {names.join(", ")}: {what}
          </h3>
          <p>
            It means: {meaning}.
          </p>
          <p>
            <b>What to do:</b> {todo}.
          </p>
        </div>
      ))}
    </section>
  );
}

/** How long a trouble must last before it is shown. Most are over by then, such as an election. */
const LASTING_MS = 3_000;
/** When each present trouble was first seen, by the node and its advice. */
let firstSeen = new Map<string, number>();

/** Finds the advice for each node. Nodes with the same trouble share it. */
function findTroubles(now: Sample) {
  const troubles = new Map<Advice, { names: string[]; what: string }>();
  const seen = new Map<string, number>();
  const add = (name: string, message: string, state: string) => {
    const found = adviceOn(message, state);
    if (!found) return;
    const key = `${name}: ${found.meaning}`;
    const since = firstSeen.get(key) ?? Date.now();
    seen.set(key, since);
    if (Date.now() - since < LASTING_MS) return;
    const known = troubles.get(found);
    if (known) known.names.push(name);
    else troubles.set(found, { names: [name], what: message.split(";")[0] || state });
  };
  if (now.write_refusal) add("No writes", now.write_refusal, "");
  for (const node of now.nodes) {
    const isKilled = faults.value?.nodes[nameOf(node)]?.is_dead;
    if (!isKilled) add(nameOf(node), messageOf(node), stateOf(node));
  }
  firstSeen = seen;
  return troubles;
}

const messageOf = (node: NodeStatus | SilentNode) => ("error" in node ? node.error : node.detail || (node.witness ? "" : node.refusal));
