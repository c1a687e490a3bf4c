import { useEffect, useState } from "preact/hooks";

import { run } from "../api";
import { CommandText } from "../view/command";
import { count, when } from "../view/units";
import { visible } from "./text";

const SHOWN_MAX = 200;
const NOTES_MAX = 5;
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
  const [lines, setLines] = useState<{ number: number; line: Line }[]>([]);
  const [notes, setNotes] = useState<string[]>([]);
  const flags = Object.entries(filter).filter(([, value]) => value).map(([name, value]) => `--${name}=${value}`);
  const command = ["logs", "--follow", `--limit=${SHOWN_MAX}`, ...flags];
  useEffect(() => {
    const ending = new AbortController();
    const note = (text: string) => void (ending.signal.aborted || setNotes((notes) => [...notes, text].slice(-NOTES_MAX)));
    const follow = async () => {
      for await (const output of run(command, { signal: ending.signal, note })) {
        setLines((lines) => [{ number: (lines[0]?.number ?? 0) + 1, line: output as Line }, ...lines].slice(0, SHOWN_MAX));
      }
      note("The command has ended. Reload the page to go on.");
    };
    setLines([]);
    setNotes([]);
    follow().catch((error: Error) => note(error.message));
    return () => ending.abort();
  }, [filter]);
  return (
    <main>
      <section aria-label="Logs">
        <h2>Logs</h2>
        <form class="row" onSubmit={(event) => event.preventDefault()}>
          {Object.entries(FILTERS).map(([name, label]) => (
            <input key={name} class="grows" placeholder={label} aria-label={label} onChange={({ currentTarget }) => setFilter({ ...filter, [name]: currentTarget.value.trim() })} />
          ))}
        </form>
        {notes.map((text, index) => (
          <p key={index} class="hint">{text}</p>
        ))}
        {lines.length === 0 && <p class="hint">The module's lines and faults appear here.</p>}
        <table class="requests">
          <thead>
            <tr>
              {["Time", "Level", "Entry", "Method", "User", "Text"].map((title) => (
                <th key={title}>{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {lines.map(({ number, line }) => (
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
        <CommandText command={command} />
      </section>
    </main>
  );
}
