import { useEffect, useRef } from "preact/hooks";

import { ActionStatus } from "../view/action";
import { propose } from "../view/command";
import { bytes, count, seconds } from "../view/units";
import type { AgreedNode } from "./agreement";
import { useFaultAction } from "./faults";
import { faults } from "./live";
import { describeRoundTrips } from "./placement";
import { promotion, removal, transfer } from "./proposals";
import { describeModule, describeWork, type NodeStatus, stateOf } from "./status";

/** The details of one node, and what can be done with it. */
export function Details({ node, style, close }: { node: AgreedNode; style: Record<string, string>; close: () => void }) {
  const { name, status } = node;
  const faulty = faults.value?.nodes[name];
  const [action, setFault] = useFaultAction();
  const panel = useRef<HTMLElement>(null);
  useEffect(() => {
    const closeOnEscape = ({ key }: KeyboardEvent) => key === "Escape" && !document.querySelector("dialog[open]") && close();
    panel.current!.querySelector("button")!.focus();
    addEventListener("keydown", closeOnEscape);
    return () => removeEventListener("keydown", closeOnEscape);
  }, []);
  return (
    <section ref={panel} class="details" style={style} aria-label={`Details of ${name}`}>
      <header>
        <h2>{name}</h2>
        <button type="button" onClick={close}>
          Close
        </button>
      </header>
      {faulty && (
        <div class="row">
          <button type="button" disabled={faulty.is_dead || action.isRunning} aria-pressed={faulty.is_frozen} onClick={() => setFault({ node: name, freeze: !faulty.is_frozen })}>
            {faulty.is_frozen ? "Let it continue" : "Freeze"}
          </button>
          {faults.value?.has_proxies && (
            <>
              <label>
                Slow down{" "}
                <select disabled={action.isRunning} value={faulty.delay_ms} onChange={({ currentTarget }) => setFault({ node: name, delay_ms: Number(currentTarget.value) })}>
                  {[0, 20, 50, 100].map((ms) => (
                    <option key={ms} value={ms}>
                      {ms === 0 ? "no delay" : `by ${ms} ms`}
                    </option>
                  ))}
                </select>
              </label>
              <label>
                Clock{" "}
                <select disabled={action.isRunning} value={faulty.clock_ahead_s} onChange={({ currentTarget }) => setFault({ node: name, clock_ahead_s: Number(currentTarget.value) })}>
                  {[[-3_600, "an hour behind"], [0, "right"], [60, "a minute ahead"], [3_600, "an hour ahead"]].map(([ahead, text]) => (
                    <option key={ahead} value={ahead}>
                      {text}
                    </option>
                  ))}
                </select>
              </label>
            </>
          )}
        </div>
      )}
      <ActionStatus action={action} />
      {status && node.condition !== "refused" && node.condition !== "blank" && <Actions node={node} />}
      {status ? <Facts node={status} /> : <p class="hint">{node.message}</p>}
    </section>
  );
}

/** The facts that mean nothing for a witness. */
const OF_REPLICAS = ["Log", "Newest image", "Memory", "Sessions", "Module", "Requests", "Queries"];

function Facts({ node }: { node: NodeStatus }) {
  const trouble = node.faults.join("; ");
  const facts: [string, string][] = [
    ["Its own view", stateOf(node) + (trouble && `: ${trouble}`)],
    ["Advice", node.advice.join("; ")],
    ["Round trips", describeRoundTrips(node)],
    ["Flush", node.flush_us ? seconds(node.flush_us / 1e6) : ""],
    ["Epoch", String(node.epoch)],
    ["Log", `last entry ${count(node.last_log_index)}, durable ${count(node.durable_log_index)}, committed ${count(node.committed_log_index)}, applied ${count(node.applied_log_index)}`],
    ["Newest image", node.snapshot_log_index ? `entry ${count(node.snapshot_log_index)}` : "none"],
    ["Memory", bytes(node.memory_bytes)],
    ["Free disk", bytes(node.disk_free_bytes)],
    ["Sessions", count(node.sessions)],
    ["Module", describeModule(node.module)],
    ["Program", node.build],
    ["Address", node.endpoint],
    ["Requests", describeWork(node, "requests")],
    ["Queries", describeWork(node, "queries")],
  ];
  return (
    <dl>
      {facts.filter(([name, value]) => value && !(node.witness && OF_REPLICAS.includes(name))).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

function Actions({ node: { name, condition, member, status } }: { node: AgreedNode }) {
  return (
    <div class="row">
      {member?.never_votes && (
        <button type="button" onClick={() => propose(promotion(name))}>
          Give it a vote
        </button>
      )}
      {condition === "follower" && !member?.never_votes && (
        <button type="button" onClick={() => propose(transfer(name))}>
          Make it the primary
        </button>
      )}
      {!status?.witness && (
        <button type="button" onClick={() => propose({ title: `Take an image of ${name}`, command: ["snapshot", "take", name], text: "The log before its previous image is then deleted." })}>
          Take an image
        </button>
      )}
      <button type="button" class="danger" onClick={() => propose(removal(name))}>
        Remove
      </button>
    </div>
  );
}
