import { useState } from "preact/hooks";

import { CommandText } from "../view/command";
import { useLimit } from "../view/list-section";
import { useFollow } from "../view/load";
import { count, when } from "../view/units";
import { visible } from "./text";

const FILTERS = { level: "Least level, such as warning", method: "Method", user: "User", fault: "Fault's id" };

/** A line of `replicator logs -o json`. */
interface Line {
  time_us: number;
  level: string;
  log_index: number;
  method: string | null;
  user: string | null;
  fault_id: string | null;
  text: string;
}

/** The module's log lines and faults from all nodes, newest first. */
export function LogsPage() {
  const [filter, setFilter] = useState<Record<string, string>>({});
  const [limit, showMore] = useLimit(200, 2_000);
  const flags = Object.entries(filter).filter(([, value]) => value).map(([name, value]) => `--${name}=${value}`);
  const command = ["logs", "--follow", `--limit=${limit}`, ...flags];
  const { outputs: lines, notes, error } = useFollow<Line>(command, limit);
  return (
    <main>
      <section aria-label="Logs">
        <h2>Logs</h2>
        <form class="row" onSubmit={(event) => event.preventDefault()}>
          {Object.entries(FILTERS).map(([name, label]) => (
            <input key={name} class="grows" placeholder={label} aria-label={label} onChange={({ currentTarget }) => setFilter({ ...filter, [name]: currentTarget.value.trim() })} />
          ))}
        </form>
        <CommandText command={command} />
        {notes.map((text, index) => (
          <p key={index} class="hint">{text}</p>
        ))}
        {error && <p class="error" role="alert">{error}</p>}
        {!error && lines.length === 0 && <p class="hint">The module's lines and faults appear here.</p>}
        <table class="requests logs">
          <thead>
            <tr>
              {["Time", "Level", "Entry", "Method", "User", "Text"].map((title) => (
                <th key={title}>{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {lines.map(({ number, output: line }) => (
              <tr key={number} class={line.level === "fault" || line.level === "error" ? "bad" : undefined}>
                <td>{when(line.time_us / 1_000)}</td>
                <td>{line.level === "fault" ? `fault ${line.fault_id}` : line.level}</td>
                <td>{count(line.log_index)}</td>
                <td>{line.method}</td>
                <td>{visible(line.user ?? "")}</td>
                <td>{visible(line.text)}</td>
              </tr>
            ))}
          </tbody>
        </table>
        {lines.length === limit && (
          <p class="hint">
            Only the last {count(limit)} lines are shown. {showMore && <button type="button" class="link" onClick={showMore}>Show more</button>}
          </p>
        )}
      </section>
    </main>
  );
}
