import { useAnswer } from "../view/answer";
import { propose } from "../view/command";
import { ListSection } from "../view/list-section";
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

/** The timers of a service. Nothing is shown if it has none. */
export function Timers() {
  const { value, error, reload } = useAnswer<{ total: number; timers: Timer[] }>(["timers", "--limit", "30"]);
  if (!error && !value?.total) return null;
  const end = ({ id, call }: Timer) =>
    propose({ title: "End the timer", command: ["timers", "--end", String(id)], text: `${cut(call, 200)} won't run again, unless the service sets it again.`, isDangerous: true, done: reload });
  const footnote = value && value.total > value.timers.length && <>{count(value.total - value.timers.length)} more aren't shown. <code>replicator timers --method NAME</code> lists those of one method.</>;
  return (
    <ListSection title="Timers" error={error} reload={reload} footnote={footnote}>
      {value?.timers.map((timer) => (
        <li key={timer.id}>
          <span class="grows">
            {cut(timer.call, 120)} {timer.failures > 0 && <span class="tag bad">{timer.failures === 1 ? "failed" : `failed ${count(timer.failures)} times`}</span>}
            <small>{describe(timer)}</small>
          </span>
          {!timer.call.startsWith('{"$run:') && (
            <button type="button" onClick={() => end(timer)}>
              End…
            </button>
          )}
        </li>
      ))}
    </ListSection>
  );
}

function describe({ due_us, every_us, schedule, failure }: Timer) {
  const due = due_us === null ? "waits for a response" : due_us === 0 ? "due now" : `due ${when(Math.min(Number(due_us) / 1_000, DATE_MS_MAX))}`;
  return [schedule, every_us && `every ${span(Number(every_us) / 1_000)}`, due, failure].filter(Boolean).join(" · ");
}
