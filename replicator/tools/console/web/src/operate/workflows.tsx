import { useEffect, useState } from "preact/hooks";

import { useAnswer } from "../view/answer";
import { propose } from "../view/command";
import { ListSection } from "../view/list-section";
import { count, cut, when } from "../view/units";

interface Run {
  id: string;
  workflow: string;
  status: string;
  phase: string | null;
  omitted_steps?: number;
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
    propose({ title: "Stop the workflow", command: ["workflows", `--cancel=${id}`], text: `This run of ${workflow} is cancelled, and cleans up. Requests that have begun are still sent.`, isDangerous: true, done: reload });
  const end = ({ id, workflow }: Run) =>
    propose({ title: "End the workflow", command: ["workflows", `--end=${id}`], text: `This run of ${workflow} executes no more code, and so doesn't clean up.`, isDangerous: true, done: reload });
  const footnote = value && value.total > value.runs.length && <>{count(value.total - value.runs.length)} more aren't shown.</>;
  return (
    <ListSection title="Workflows" error={error} reload={reload} footnote={footnote}>
      {value?.runs.map((run) => (
        <li key={run.id}>
          <span class="grows">
            {run.workflow} {cut(run.id, 60)} <span class={run.failure ? "tag bad" : "tag"}>{run.failure ? "failing" : (run.phase ?? run.status)}</span>
            <small>{[`started ${when(run.started_ms)}`, ...run.waits, run.result, run.failure].filter(Boolean).join(" · ")}</small>
            {shown === run.id && <Steps run={run} />}
          </span>
          {run.status === "waiting" && (
            <>
              <button type="button" aria-expanded={shown === run.id} onClick={() => setShown(shown === run.id ? undefined : run.id)}>
                Steps
              </button>
              <button type="button" onClick={() => cancel(run)}>
                Cancel…
              </button>
              {run.failure && (
                <button type="button" onClick={() => end(run)}>
                  End…
                </button>
              )}
            </>
          )}
        </li>
      ))}
    </ListSection>
  );
}

function Steps({ run }: { run: Run }) {
  const { value, error, isLoading, reload } = useAnswer<Run>(["workflows", `--show=${run.id}`]);
  // A refresh of the list makes a new `run`.
  useEffect(() => void (isLoading || reload()), [run]);
  const lines = value?.steps?.map(({ time_ms, after, calls }, at) => `${(value.omitted_steps ?? 0) + at + 1}. ${when(time_ms)}, after ${after}: ${calls.join("; ")}`);
  return (
    <>
      {(lines ?? [error]).map((line) => (
        <small key={line}>{line}</small>
      ))}
    </>
  );
}
