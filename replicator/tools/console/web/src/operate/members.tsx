import { useState } from "preact/hooks";

import { cluster, trouble } from "../cluster/live";
import { describePlacement } from "../cluster/placement";
import { promotion, removal, transfer } from "../cluster/proposals";
import { propose } from "../view/command";

export function Members() {
  const [address, setAddress] = useState("");
  const [chosen, choose] = useState("");
  const nodes = cluster.value?.nodes ?? [];
  const members = nodes.filter(({ member }) => member);
  // The list scrolls, so the heading tells of the nodes that need attention.
  const unreachable = nodes.filter(({ status }) => !status).length;
  const old = members.find(({ name }) => name === chosen)?.name ?? "";
  const add = () =>
    old
      ? propose({ title: `Replace ${old}`, command: ["member", "replace", old, address], text: "Adds the new node, and then removes the old one." })
      : propose({ title: "Add a node", command: ["member", "add", address], text: "The node copies the state from the others. It then votes, unless it is configured not to." });
  return (
    <section aria-label="Members" class="panel">
      <h2>Members {nodes.length > 1 && <small class="hint">{nodes.length} nodes{unreachable > 0 && `, ${unreachable} unreachable`}</small>}</h2>
      <div class="loaded">
        {trouble.value && <p class="error" role="alert">{trouble.value}</p>}
        <ul class="list">
          {nodes.map((node) => {
            const { name, condition: state, status, member } = node;
            const role = [state, describePlacement(node)].filter(Boolean).join(", ");
            return (
              <li key={name}>
                <span class="grows">
                  <strong>{name}</strong> {role} <small>{status?.endpoint}</small>
                </span>
                {state === "follower" && member?.never_votes && (
                  <button type="button" onClick={() => propose(promotion(name))}>
                    Give a vote…
                  </button>
                )}
                {state === "follower" && !member?.never_votes && (
                  <button type="button" onClick={() => propose(transfer(name))}>
                    Make primary…
                  </button>
                )}
                {member && (
                  <button type="button" onClick={() => propose(removal(name))}>
                    Remove…
                  </button>
                )}
              </li>
            );
          })}
        </ul>
      </div>
      <form
        class="row"
        onSubmit={(event) => {
          event.preventDefault();
          add();
        }}
      >
        <input class="grows" required value={address} placeholder="Client address of a blank node" aria-label="Client address of a blank node" onInput={({ currentTarget }) => setAddress(currentTarget.value.trim())} />
        <select class="grows" aria-label="What the node is for" value={old} onChange={({ currentTarget }) => choose(currentTarget.value)}>
          <option value="">as another node</option>
          {members.map((node) => (
            <option key={node.name} value={node.name}>
              in place of {node.name}
            </option>
          ))}
        </select>
        <button type="submit">Add…</button>
      </form>
    </section>
  );
}
