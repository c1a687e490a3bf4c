import { Fragment } from "preact";
import { useState } from "preact/hooks";

import { CommandText } from "../view/command";
import { useLimit } from "../view/list-section";
import { useOutput } from "../view/load";
import { count, cut, when } from "../view/units";
import { answerText, callerOf, type LoggedRequest, requestText } from "./request";
import { Way } from "./way";

/** How many characters of a text a row shows. */
const CELL_MAX = 140;

/** Converts the value of a field for a date and time, which is in UTC like the listed times. */
const inUtc = (field: string, laterMs = 0) => new Date(new Date(`${field}Z`).getTime() + laterMs).toISOString();

/** The latest requests of the log, and the way of one of them through the nodes. */
export function RequestsPage() {
  const [filter, setFilter] = useState({ user: "", method: "", since: "", until: "", refused: false });
  const [chosen, choose] = useState<number>();
  const [limit, showMore] = useLimit(200, 2_000);
  const command = [
    ...["log", "requests", `--limit=${limit}`],
    ...(filter.user ? [`--user=${filter.user}`] : []),
    ...(filter.method ? [`--method=${filter.method}`] : []),
    ...(filter.since ? ["--since", inUtc(filter.since)] : []),
    // The last minute belongs to the period.
    ...(filter.until ? ["--until", inUtc(filter.until, 59_999)] : []),
    ...(filter.refused ? ["--refused"] : []),
  ];
  const { value, error, isLoading, reload } = useOutput<{ requests: LoggedRequest[]; left_out: number; log_begins_us: number | null }>(command);
  const requests = value?.requests.toReversed() ?? [];
  const set = (change: Partial<typeof filter>) => setFilter({ ...filter, ...change });
  return (
    <main>
      <section aria-label="Requests" aria-busy={isLoading}>
        <header>
          <h2>Requests</h2>
          <button type="button" onClick={reload}>
            Refresh
          </button>
        </header>
        <form class="row" onSubmit={(event) => event.preventDefault()}>
          <input class="grows" value={filter.user} placeholder="User" aria-label="User" onChange={({ currentTarget }) => set({ user: currentTarget.value.trim() })} />
          <input class="grows" value={filter.method} placeholder="Method" aria-label="Method" onChange={({ currentTarget }) => set({ method: currentTarget.value.trim() })} />
          {(["since", "until"] as const).map((end) => (
            <label key={end} class="check period">
              {end === "since" ? "From" : "To"} (UTC)
              <input type="datetime-local" max="9999-12-31T23:59" value={filter[end]} onChange={({ currentTarget }) => set({ [end]: currentTarget.value })} />
            </label>
          ))}
          <label class="check">
            <input type="checkbox" checked={filter.refused} onChange={({ currentTarget }) => set({ refused: currentTarget.checked })} />
            Only refused
          </label>
        </form>
        <CommandText command={command} />
        {error && <p class="error" role="alert">{error}</p>}
        {isLoading && requests.length === 0 && <p class="hint">The log is executed again, to find the answers…</p>}
        {value && !isLoading && requests.length === 0 && <p class="hint">There are no such requests.</p>}
        {requests.length > 0 && (
          <table class="requests">
            <thead>
              <tr>
                <th>Entry</th>
                <th>Time</th>
                <th>User</th>
                <th>Request</th>
                <th>Answer</th>
              </tr>
            </thead>
            <tbody>
              {requests.map((request) => {
                const isOpen = request.log_index === chosen;
                return (
                  <Fragment key={request.log_index}>
                    <tr class={request.outcome === "ok" ? "request" : "request bad"} aria-selected={isOpen} onClick={() => choose(isOpen ? undefined : request.log_index)}>
                      <td>
                        <button type="button" class="link" aria-expanded={isOpen} aria-label={`Show the way of entry ${request.log_index}`}>
                          {count(request.log_index)}
                        </button>
                      </td>
                      <td>{when(request.time_us / 1_000)}</td>
                      <td>{cut(callerOf(request), CELL_MAX)}</td>
                      <td>{cut(requestText(request), CELL_MAX)}</td>
                      <td>{cut(answerText(request), CELL_MAX)}</td>
                    </tr>
                    {isOpen && (
                      <tr>
                        <td colSpan={5}>
                          <Way request={request} />
                        </td>
                      </tr>
                    )}
                  </Fragment>
                );
              })}
            </tbody>
          </table>
        )}
        {value && value.left_out > 0 && (
          <p class="hint">
            Earlier requests aren't shown. {showMore ? <button type="button" class="link" onClick={showMore}>Show more</button> : "“To” finds them."}
          </p>
        )}
        {value?.log_begins_us && <p class="hint">The log begins at {when(value.log_begins_us / 1_000)}. Earlier requests aren't kept.</p>}
      </section>
    </main>
  );
}
