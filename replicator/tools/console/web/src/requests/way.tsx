import type { ComponentChildren } from "preact";

import { LoadStatus, useOutput } from "../view/load";
import { count, cut, percent, when } from "../view/units";
import { inWords } from "../view/words";
import { answerText, callerOf, eventText, type LoggedRequest, requestText } from "./request";

/** How many characters of a request, an answer or the events are shown. */
const TEXT_MAX = 1_500;

interface Change {
  epoch: number;
  node_id: string;
  change: string;
}

/** How a request went from its client through the nodes, and what became of it. */
export function Way({ request }: { request: LoggedRequest }) {
  const { log_index: index, epoch } = request;
  const changes = useOutput<{ changes: Change[] }>(["log", "changes"]);
  const primary = changes.value?.changes.findLast((change) => change.epoch === epoch && change.change === "became the primary")?.node_id;
  const time = when(request.time_us / 1_000);
  return (
    <div class="way">
      <ol>
        <Step who={callerOf(request)}>
          <time>{time}</time> asked for <b>{cut(requestText(request), TEXT_MAX)}</b>
        </Step>
        <Step who={primary ?? `the primary of epoch ${epoch}`}>gave the request its place in the log: entry {count(index)}</Step>
        <Step who="the replicas">
          stored the entry on disk, and executed it{request.fuel > 0 && `, with ${count(request.fuel)} units of fuel: ${percent(request.fuel / request.fuel_limit)} of the limit`}
        </Step>
        <Step who={callerOf(request)}>
          got the answer <b>{cut(answerText(request), TEXT_MAX)}</b>
        </Step>
        {request.events.length > 0 && <Step who="subscribers">got {cut(request.events.map(eventText).join(", "), TEXT_MAX)}</Step>}
      </ol>
      {request.method !== undefined && <Changed index={index} />}
    </div>
  );
}

const Step = ({ who, children }: { who: string; children: ComponentChildren }) => (
  <li>
    <strong>{who}</strong> <span>{children}</span>
  </li>
);

/** The result of `replay --diff`. */
interface Comparison {
  /** Null if the states can't be read. */
  state: { total: number; first: { path: string; before: unknown; after: unknown }[] } | null;
}

/** What the request has changed in the state. */
function Changed({ index }: { index: number }) {
  const load = useOutput<Comparison>(["replay", "--diff", String(index - 1), String(index)]);
  const { value } = load;
  if (!value) return <LoadStatus load={load} loading="Looking for its changes…" />;
  if (!value.state) return <p class="hint">The state of this module can't be read, so its changes aren't shown.</p>;
  const { total, first } = value.state;
  return (
    <>
      <h3>{total === 0 ? "It has changed nothing" : "It has changed"}</h3>
      <dl class="changed">
        {first.map(({ path, before, after }) => (
          <div key={path}>
            <dt>{path}</dt>
            <dd>
              {before !== null && <del>{cut(inWords(before, path), TEXT_MAX)}</del>}
              {before !== null && after !== null && " → "}
              {after !== null && <ins>{cut(inWords(after, path), TEXT_MAX)}</ins>}
            </dd>
          </div>
        ))}
      </dl>
      {total > first.length && <p class="hint">and {count(total - first.length)} more values</p>}
    </>
  );
}
