import { useState } from "preact/hooks";

import { ask } from "../api";
import { isNoService } from "../data/methods";
import { propose } from "../view/command";
import { ListSection, More, useLimit } from "../view/list-section";
import { LIVE, useLoad } from "../view/load";
import { count, cut, span, when } from "../view/units";

interface Timer {
  id: number;
  call: string;
  /** Null while the timer waits for the answer to a request. */
  due_us: number | bigint | null;
  every_us: number | bigint | null;
  schedule: string | null;
  failures: number;
  failure: string | null;
}

/** The latest time that a `Date` can have, in milliseconds since 1970. */
const DATE_MS_MAX = 8.64e15;

/** The timers of a service. */
export function Timers() {
  const [limit, showMore] = useLimit(30, 1_000);
  const [method, setMethod] = useState("");
  const load = useLoad(`${limit} ${method}`, (signal) => listTimers(limit, method, signal), LIVE);
  const { total = 0, timers = [] } = load.value ?? {};
  const filter = <input type="search" placeholder="Only this method" aria-label="Method of the timers" onChange={({ currentTarget }) => setMethod(currentTarget.value.trim())} />;
  return (
    <ListSection title="Timers" load={load} filter={filter}>
      {load.value === null && <p class="hint">This module isn't a service, so its timers can't be listed.</p>}
      {load.value && total === 0 && <p class="hint">{method ? "This method has no timers." : "There are no timers."}</p>}
      <ul class="list listed">
        {timers.map((timer) => (
          <li key={timer.id}>
            <span class="grows">
              {cut(timer.call, 120)} {timer.failures > 0 && <span class="tag bad">{timer.failures === 1 ? "failed" : `failed ${count(timer.failures)} times`}</span>}
              <small>{describe(timer)}</small>
            </span>
            {!belongsToWorkflows(timer) && (
              <button type="button" onClick={() => proposeEnd(timer)}>
                End…
              </button>
            )}
          </li>
        ))}
      </ul>
      <More omitted={total - timers.length} showMore={showMore} />
    </ListSection>
  );
}

/** Returns null if the module isn't a service. `timers` would then fail, after its query was recorded in the audit log. */
async function listTimers(limit: number, method: string, signal: AbortSignal) {
  try {
    await ask(["module", "interface"], { signal });
  } catch (error) {
    if (isNoService((error as Error).message)) return null;
    throw error;
  }
  return ask<{ total: number; timers: Timer[] }>(["timers", `--limit=${limit}`, ...(method ? [`--method=${method}`] : [])], { signal });
}

/** Whether the timer is one of the workflow runtime's own, which `timers --end` refuses to end. */
const belongsToWorkflows = ({ call, failures }: Timer) => call.startsWith('{"$run:') || (call.startsWith('{"$forget_runs"') && failures === 0);

const proposeEnd = ({ id, call }: Timer) =>
  propose<{ timers: { ended: boolean }[] }>({
    title: "End the timer",
    command: ["timers", "--end", String(id)],
    text: `${cut(call, 200)} won't run again, unless the service sets it again.`,
    isDangerous: true,
    describeResult: ({ timers }) => (timers[0]?.ended ? undefined : "Nothing has changed: the timer was over already."),
  });

function describe({ due_us, every_us, schedule, failure }: Timer) {
  const due = due_us === null ? "waits for a response" : due_us === 0 ? "due now" : `due ${when(Math.min(Number(due_us) / 1_000, DATE_MS_MAX))}`;
  return [schedule, every_us && `every ${span(Number(every_us) / 1_000)}`, due, failure].filter(Boolean).join(" · ");
}
