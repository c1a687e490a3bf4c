// The SQL tables of a service: their schema, and a field for statements.

import { useState } from "preact/hooks";

import { ask, type Command } from "../api";
import { ActionStatus, useAction } from "../view/action";
import { CommandText, propose } from "../view/command";
import { LoadStatus, useOutput } from "../view/load";
import { count, cut } from "../view/units";
import { type Rows, selectAll, textOfCell } from "./statements";

interface Schema {
  tables: { name: string; kind: "table" | "view" | "virtual"; sql: string; indexes: string[] }[];
  /** The names of the applied migrations. */
  migrations: string[];
}

/** How many rows are shown at first. */
const ROWS = 100;
/** How many characters of a value a cell shows, and how many its tooltip. */
const [CELL_MAX, TITLE_MAX] = [80, 2_000];

const commandOf = (sql: string, limit: number, ...flags: string[]): Command => ["sql", ...flags, `--limit=${limit}`, "--", sql];

/** Shows nothing for a module without tables. */
export function SqlTables() {
  const schema = useOutput<Schema>(["sql", "--tables"]);
  const [chosen, choose] = useState("");
  const [sql, setSql] = useState("");
  /** The statement whose result is shown. If the operator has confirmed it as a change, `written` is that result. */
  const [shown, show] = useState<{ sql: string; written?: Rows }>();
  const query = useAction<Rows>();
  if (schema.error?.includes("the module has no tables") || (!schema.value && !schema.error && !sql)) return null;

  const read = (sql: string, limit = ROWS) =>
    query.start((options) => {
      show({ sql });
      return ask(commandOf(sql, limit), options);
    });
  const write = (sql: string) => {
    // From here on only the dialog knows whether the statement has run.
    show(undefined);
    propose<Rows>({
      title: "Change the data",
      command: commandOf(sql, ROWS, "--write"),
      acceptingLosses: commandOf(sql, ROWS, "--write", "--yes"),
      text: "The statements run on all replicas, as one transaction, without the rules of the service's methods. They can't be undone.",
      isDangerous: true,
      describeResult: ({ changes }) => `Done. Changed rows: ${count(changes)}.`,
      done: (written) => show({ sql, written }),
    });
  };
  const open = (name: string) => {
    choose(name);
    setSql(selectAll(name));
    void read(selectAll(name));
  };
  const { tables = [], migrations = [] } = schema.value ?? {};
  const table = tables.find(({ name }) => name === chosen);
  const isQuery = shown !== undefined && !shown.written;
  const rows = isQuery ? query.done?.value : shown?.written;
  const wouldWrite = isQuery && query.error?.message.includes("Give --write");
  return (
    <section aria-label="SQL" class="sql" aria-busy={query.isRunning}>
      <div class="row">
        <h2>SQL</h2>
        <p class="hint grows">{migrations.length > 0 && `The last migration is ${migrations.at(-1)}.`}</p>
      </div>
      <div class="collections" role="group" aria-label="Tables">
        {tables.map(({ name, kind }) => (
          <button key={name} type="button" aria-pressed={name === chosen} disabled={query.isRunning} onClick={() => open(name)}>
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
          <button type="submit" class="primary" title="Ctrl+Enter" disabled={query.isRunning}>
            Ask
          </button>
          {query.isRunning && (
            <button type="button" onClick={query.stop}>
              Stop
            </button>
          )}
          {wouldWrite && shown.sql === sql && (
            <button type="button" class="danger" onClick={() => write(sql)}>
              Change the data…
            </button>
          )}
          {(wouldWrite || rows) && (
            <p class="hint grows" role="status">
              {rows ? describe(rows) : "This would change the data, so it was not executed."}
            </p>
          )}
          {isQuery && rows?.is_cut && (
            <button type="button" onClick={() => read(shown.sql, 3 * rows.rows.length)}>
              Show more
            </button>
          )}
        </div>
      </form>
      <LoadStatus load={schema} />
      {sql && <CommandText command={commandOf(sql, ROWS)} />}
      {isQuery && !wouldWrite && <ActionStatus action={query} />}
      {rows && rows.columns.length > 0 && <RowTable rows={rows} />}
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
