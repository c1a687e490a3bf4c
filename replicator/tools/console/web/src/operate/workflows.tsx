import { useState } from "preact/hooks";

import { useAnswer } from "../view/answer";
import { propose } from "../view/command";
import { count, cut, when } from "../view/units";

interface Run {
  id: string;
  workflow: string;
  status: string;
  started_ms: number;
  waits: string[];
  result: string | null;
  failure: string | null;
  steps?: { time_ms: number; after: string; calls: string[] }[];
}

/** The runs of a service's workflows. Nothing is shown if it has none. */
export function Workflows() {
  const { value, error, reload } = useAnswer<{ total: number; runs: Run[] }>(["workflows", "--limit", "30"]);
  const [shown, setShown] = useState<string>();
  if (!error && !value?.total) return null;
  const cancel = ({ id, workflow }: Run) =>
    propose({ title: "Cancel the run", command: ["workflows", "--cancel", id], text: `The waits of this run of ${workflow} throw, so that it can clean up. Requests that have begun are still sent.`, isDangerous: true, done: reload });
  return (
    <section aria-label="Workflows">
      <header>
        <h2>Workflows</h2>
        <button type="button" onClick={reload}>
          Refresh
        </button>
      </header>
      {error && <p class="hint">{error}</p>}
      <ul class="list">
        {value?.runs.map((run) => (
          <li key={run.id}>
            <span class="grows">
              {run.workflow} {cut(run.id, 60)} <span class="tag">{run.failure ? "failing" : run.status}</span>
              <small>{[`started ${when(run.started_ms)}`, ...run.waits, run.result, run.failure].filter(Boolean).join(" · ")}</small>
              {shown === run.id && <Steps id={run.id} />}
            </span>
            {run.status === "waiting" && (
              <>
                <button type="button" aria-expanded={shown === run.id} onClick={() => setShown(shown === run.id ? undefined : run.id)}>
                  Steps
                </button>
                <button type="button" onClick={() => cancel(run)}>
                  Cancel…
                </button>
              </>
            )}
          </li>
        ))}
      </ul>
      {value && value.total > value.runs.length && <p class="hint">{count(value.total - value.runs.length)} more aren't shown.</p>}
    </section>
  );
}

function Steps({ id }: { id: string }) {
  const { value, error } = useAnswer<Run>(["workflows", "--show", id]);
  const lines = value?.steps?.map(({ time_ms, after, calls }, at) => `${at + 1}. ${when(time_ms)}, after ${after}: ${calls.join("; ")}`);
  return (
    <>
      {(lines ?? [error]).map((line) => (
        <small key={line}>{line}</small>
      ))}
    </>
  );
}
