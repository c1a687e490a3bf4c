import { useState } from "preact/hooks";

import { History } from "../history/page";
import { ActionStatus } from "../view/action";
import { type Agreement, type Service, takesPart, takesWrites } from "./agreement";
import { Diagram } from "./diagram";
import { useFaultAction } from "./faults";
import { cluster, faults, loadSince, rates, trouble } from "./live";
import { explainRate } from "./rates";
import { Events, Timeline } from "./timeline";
import { Troubles } from "./troubles";

export function ClusterPage() {
  const now = cluster.value;
  if (!now) return <main class="waiting">{trouble.value ? <p class="error" role="alert">{trouble.value}</p> : <p>Asking the nodes…</p>}</main>;
  return (
    <main>
      <Headline now={now} />
      <section class="live" aria-label="Cluster">
        <Diagram now={now} />
        {faults.value && <Breakers now={now} />}
        <Timeline note={faults.value ? explainRate(rates.value, now, faults.value, loadSince.value) : ""} />
      </section>
      <div class="pair">
        <Events />
        <Troubles now={now} />
      </div>
      <History />
    </main>
  );
}

const HEADLINES: Record<Service, [tone: string, title: string]> = {
  works: ["good", "The service works"],
  degraded: ["good", "The service goes on"],
  electing: ["waiting", "The nodes choose a new primary…"],
  stalled: ["waiting", "Writes are waiting…"],
  stopped: ["bad", "The service takes no writes"],
  silent: ["bad", "The cluster doesn't respond"],
  blank: ["waiting", "The nodes are blank"],
  mixed: ["bad", "These nodes belong to several clusters"],
  split: ["bad", "The cluster has two primaries"],
};

/** Whether the service works, in one sentence, and how. */
function Headline({ now }: { now: Agreement }) {
  const [tone, title] = HEADLINES[now.service];
  return (
    <header class="headline">
      <h1 class={tone} aria-live="polite">
        {title}
      </h1>
      <p>{summarize(now)}</p>
    </header>
  );
}

function summarize(now: Agreement) {
  const { isChain, nodes, primary, replicas, service } = now;
  if (service === "blank") return "They wait for the command that creates the cluster.";
  const members = nodes.filter(({ condition }) => condition !== "refused" && condition !== "blank");
  const share = (part: number, verb: string) => `${part} of ${members.length} ${members.length === 1 ? "node" : "nodes"} ${verb}`;
  if (!takesWrites(now)) {
    const answering = members.filter(({ status }) => status).length;
    const state = service === "silent" ? "The nodes are down, or this computer doesn't reach them." : service === "mixed" || service === "split" ? "" : "Acknowledged writes are safe, and new ones wait.";
    return `${share(answering, answering === 1 ? "responds" : "respond")}. ${state}`;
  }
  const active = members.filter(takesPart).length;
  const how =
    replicas.length === 1
      ? `Each write is on the disk of ${primary} before its client gets the response.`
      : isChain
        ? "Each write is on the disk of every node in the chain before its client gets the response."
        : `${primary} orders all writes. Each is on the disks of a majority before its client gets the response.`;
  return `${share(active, active === 1 ? "is active" : "are active")}. ${how}`;
}

const LOAD_MAX = 2_000;
const loadAt = (step: string) => Math.min(LOAD_MAX, Number(step) ** 2);

/** The demo's button for the primary, and its slider for the load. */
function Breakers({ now: { primary } }: { now: Agreement }) {
  const { nodes, load } = faults.value!;
  const [action, setFault] = useFaultAction();
  // The load under the finger, until the demo has it. Otherwise each sample would move the slider back.
  const [dragged, drag] = useState<number>();
  const shown = dragged ?? load ?? 0;
  return (
    <div class="toolbar" aria-busy={action.isRunning}>
      <button type="button" class="kill" disabled={action.isRunning || !primary || nodes[primary]?.is_dead !== false} onClick={() => setFault({ node: primary!, kill: true })}>
        {primary ? `Kill ${primary}, the primary` : "Kill the primary"}
      </button>
      <p class="hint">A killed node comes back after five seconds.</p>
      {load !== null && (
        <label>
          Load <output>{shown} requests/s</output>
          <input
            type="range"
            min="0"
            max="45"
            value={Math.round(Math.sqrt(shown))}
            onInput={({ currentTarget }) => drag(loadAt(currentTarget.value))}
            onChange={({ currentTarget }) => setFault({ load: loadAt(currentTarget.value) }).then(() => drag(undefined))}
          />
        </label>
      )}
      {action.error && <ActionStatus action={action} />}
    </div>
  );
}
