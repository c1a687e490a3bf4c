import { useState } from "preact/hooks";

import { cluster } from "../cluster/live";
import { describePlacement, promotion } from "../cluster/placement";
import { propose } from "../view/command";

export function Members() {
  const [address, setAddress] = useState("");
  const [old, setOld] = useState("");
  const nodes = cluster.value?.nodes ?? [];
  const add = () =>
    old
      ? propose({ title: `Replace ${old}`, command: ["member", "replace", old, address], text: "Adds the new node, and then removes the old one." })
      : propose({ title: "Add a node", command: ["member", "add", address], text: "The node copies the state from the others. It then votes, unless it is configured not to." });
  return (
    <section aria-label="Members">
      <h2>Members</h2>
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
                <button type="button" onClick={() => propose({ title: `Make ${name} the primary`, command: ["member", "transfer", name], text: "No request is lost." })}>
                  Make primary…
                </button>
              )}
              {state !== "refused" && (
                <button type="button" onClick={() => propose({ title: `Remove ${name} for good`, command: ["member", "remove", name], text: "No request is lost. Stop the node afterwards.", isDangerous: true })}>
                  Remove…
                </button>
              )}
            </li>
          );
        })}
      </ul>
      <form
        class="row"
        onSubmit={(event) => {
          event.preventDefault();
          add();
        }}
      >
        <input class="grows" required value={address} placeholder="Client address of a blank node" aria-label="Client address of a blank node" onInput={({ currentTarget }) => setAddress(currentTarget.value.trim())} />
        <select aria-label="What the node is for" value={old} onChange={({ currentTarget }) => setOld(currentTarget.value)}>
          <option value="">as another node</option>
          {nodes.map((node) => (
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
