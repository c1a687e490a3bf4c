// The SQL tables of a service: their schema, and a field for statements.

import { useEffect, useRef, useState } from "preact/hooks";

import { ask, type Command } from "../api";
import { useAnswer } from "../view/answer";
import { CommandText, propose } from "../view/command";
import { count, cut } from "../view/units";
import { type Rows, selectAll, textOfCell } from "./statements";

interface Schema {
  tables: { name: string; kind: "table" | "view" | "virtual"; sql: string; indexes: string[] }[];
  /** The names of the applied migrations. */
  migrations: string[];
}

/** The result of the statement `sql`. */
interface Outcome {
  sql: string;
  rows?: Rows;
  error?: string;
}

const ROWS_MAX = 100;
/** How many characters of a value a cell shows, and how many its tooltip. */
const [CELL_MAX, TITLE_MAX] = [80, 2_000];

const commandOf = (sql: string, ...flags: string[]): Command => ["sql", ...flags, "--limit", String(ROWS_MAX), sql];

/** Shows nothing for a module without tables. `changed` is called after a statement has changed the data. */
export function SqlTables({ changed }: { changed: () => void }) {
  const schema = useAnswer<Schema>(["sql", "--tables"]);
  const [chosen, choose] = useState("");
  const [sql, setSql] = useState("");
  const [outcome, setOutcome] = useState<Outcome>();
  const [isRunning, setRunning] = useState(false);
  const ending = useRef<AbortController>(undefined);
  useEffect(() => () => ending.current?.abort(), []);
  if (!schema.value) return null;

  const read = async (sql: string) => {
    ending.current?.abort();
    const { signal } = (ending.current = new AbortController());
    setRunning(true);
    const result = await ask<Rows>(commandOf(sql), { signal }).then(
      (rows) => ({ rows }),
      (error: Error) => ({ error: error.message }),
    );
    if (signal.aborted) return;
    setOutcome({ sql, ...result });
    setRunning(false);
  };
  const write = (sql: string) =>
    propose({
      title: "Change the data",
      command: commandOf(sql, "--write"),
      acceptingLosses: commandOf(sql, "--write", "--yes"),
      text: "The statements run on all replicas, as one transaction, without the rules of the service's methods. They can't be undone.",
      isDangerous: true,
      describeResult: (result) => `Changed rows: ${count((result as Rows).changes)}.`,
      done: (result) => {
        setOutcome({ sql, rows: result as Rows });
        schema.reload();
        changed();
      },
    });
  const open = (name: string) => {
    choose(name);
    setSql(selectAll(name));
    void read(selectAll(name));
  };
  const { tables, migrations } = schema.value;
  const table = tables.find(({ name }) => name === chosen);
  const wouldWrite = outcome?.error?.includes("--write");
  return (
    <section aria-label="SQL" class="sql" aria-busy={isRunning}>
      <div class="row">
        <h2>SQL</h2>
        <p class="hint grows">{migrations.length > 0 && `The last migration is ${migrations.at(-1)}.`}</p>
      </div>
      <div class="collections" role="group" aria-label="Tables">
        {tables.map(({ name, kind }) => (
          <button key={name} type="button" aria-pressed={name === chosen} onClick={() => open(name)}>
            {name} {kind !== "table" && <small>{kind}</small>}
          </button>
        ))}
      </div>
      {table && <pre aria-label="Schema">{[table.sql, ...table.indexes].join(";\n")};</pre>}
      <form
        class="method"
        onSubmit={(event) => {
          event.preventDefault();
          void read(sql);
        }}
      >
        <textarea
          required
          rows={3}
          value={sql}
          aria-label="Statement"
          placeholder="select …"
          spellcheck={false}
          onInput={({ currentTarget }) => setSql(currentTarget.value)}
          onKeyDown={({ key, ctrlKey, metaKey, currentTarget }) => key === "Enter" && (ctrlKey || metaKey) && currentTarget.form!.requestSubmit()}
        />
        <div class="row">
          <button type="submit" class="primary" title="Ctrl+Enter">
            Ask
          </button>
          {wouldWrite && outcome?.sql === sql && (
            <button type="button" class="danger" onClick={() => write(sql)}>
              Change the data…
            </button>
          )}
          <p class="hint grows" role="status">
            {isRunning ? "Running…" : wouldWrite ? "This would change the data, so it was not executed." : outcome?.rows && describe(outcome.rows)}
          </p>
        </div>
      </form>
      {outcome?.error && !wouldWrite && (
        <p class="error" role="alert">
          {outcome.error}
        </p>
      )}
      {outcome?.rows && outcome.rows.columns.length > 0 && <RowTable rows={outcome.rows} />}
      {sql && <CommandText command={commandOf(sql)} />}
    </section>
  );
}

function describe({ columns, rows, changes, is_cut }: Rows) {
  if (columns.length === 0) return `Changed rows: ${count(changes)}`;
  return is_cut ? `The first ${count(rows.length)} rows` : `${count(rows.length)} ${rows.length === 1 ? "row" : "rows"}`;
}

const RowTable = ({ rows: { columns, rows } }: { rows: Rows }) => (
  <div class="scrolled">
    <table class="records">
      <thead>
        <tr>{columns.map((column, place) => <th key={place}>{column}</th>)}</tr>
      </thead>
      <tbody>
        {rows.map((row, place) => (
          <tr key={place} class="record">
            {row.map((value, place) => (
              <td key={place} class={value === null ? "hint" : undefined} title={cut(textOfCell(value), TITLE_MAX)}>
                {cut(textOfCell(value), CELL_MAX)}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  </div>
);
