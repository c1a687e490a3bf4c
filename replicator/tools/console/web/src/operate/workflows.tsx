import { useState } from "preact/hooks";

import { propose } from "../view/command";
import { ListSection, More, useLimit } from "../view/list-section";
import { LIVE, LoadStatus, useOutput } from "../view/load";
import { cut, when } from "../view/units";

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

/** The runs of a service's workflows. */
export function Workflows() {
  const [limit, showMore] = useLimit(30, 1_000);
  const [wantedId, setWantedId] = useState("");
  const load = useOutput<{ total: number; runs: Run[] }>(["workflows", `--limit=${limit}`], LIVE);
  const { total = 0, runs = [] } = load.value ?? {};
  const filter = <input type="search" placeholder="Find a run by its id" aria-label="Id of a run" onChange={({ currentTarget }) => setWantedId(currentTarget.value.trim())} />;
  return (
    <ListSection title="Workflows" load={load} filter={filter}>
      {load.value && total === 0 && !wantedId && <p class="hint">There are no runs.</p>}
      <ul class="list listed">{wantedId ? <FoundRun key={wantedId} id={wantedId} /> : runs.map((run) => <Row key={run.id} run={run} />)}</ul>
      {!wantedId && <More omitted={total - runs.length} showMore={showMore}>Find them by their ids.</More>}
    </ListSection>
  );
}

const useRun = (id: string) => useOutput<Run>(["workflows", `--show=${id}`], LIVE);

function FoundRun({ id }: { id: string }) {
  const load = useRun(id);
  return load.value ? <Row run={load.value} /> : <li><LoadStatus load={load} /></li>;
}

function Row({ run }: { run: Run }) {
  const [isOpen, setOpen] = useState(false);
  const isWaiting = run.status === "waiting";
  return (
    <li>
      <div class="grows">
        {run.workflow} {cut(run.id, 60)} <span class={run.failure ? "tag bad" : "tag"}>{run.failure ? "failing" : (run.phase ?? run.status)}</span>
        <small>{[`started ${when(run.started_ms)}`, ...run.waits, run.result, run.failure].filter(Boolean).join(" · ")}</small>
        {isWaiting && isOpen && <Steps id={run.id} />}
      </div>
      {isWaiting && (
        <>
          <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
            Steps
          </button>
          <button type="button" onClick={() => proposeCancellation(run)}>
            Cancel…
          </button>
          {run.failure && (
            <button type="button" onClick={() => proposeEnd(run)}>
              End…
            </button>
          )}
        </>
      )}
    </li>
  );
}

function Steps({ id }: { id: string }) {
  const load = useRun(id);
  const { steps = [], omitted_steps: omitted = 0 } = load.value ?? {};
  return (
    <>
      <LoadStatus load={load} />
      {steps.map(({ time_ms, after, calls }, at) => <small key={at}>{`${omitted + at + 1}. ${when(time_ms)}, after ${after}: ${calls.join("; ")}`}</small>)}
    </>
  );
}

const UNCHANGED = "Nothing has changed: the run was over already.";

const proposeCancellation = ({ id, workflow }: Run) =>
  propose<{ changed: boolean }>({
    title: "Stop the workflow",
    command: ["workflows", `--cancel=${id}`],
    text: `This run of ${workflow} is cancelled, and cleans up. Requests that have begun are still sent.`,
    isDangerous: true,
    describeResult: ({ changed }) => (changed ? "Done. The list shows when the run has cleaned up." : UNCHANGED),
  });

const proposeEnd = ({ id, workflow }: Run) =>
  propose<{ changed: boolean }>({
    title: "End the workflow",
    command: ["workflows", `--end=${id}`],
    text: `This run of ${workflow} executes no more code, and so doesn't clean up.`,
    isDangerous: true,
    describeResult: ({ changed }) => (changed ? undefined : UNCHANGED),
  });
