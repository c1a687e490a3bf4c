// A collection as a table. The console filters and sorts the rows, and the browser gets one page of them.

import { Fragment } from "preact";
import { useEffect, useState } from "preact/hooks";

import { post } from "../api";
import { LoadStatus, useLoad } from "../view/load";
import { Tree } from "../view/tree";
import { count, cut } from "../view/units";
import { inWords } from "../view/words";

export interface Collection {
  name: string;
  rows: number;
  columns: string[];
}

interface Selection {
  filter: string;
  /** The only column in which the filter searches. */
  column: string | null;
  sort: string | null;
  descending: boolean;
}

type Row = Record<string, unknown>;

const PAGE_ROWS = 25;
/** How many characters of a value a cell shows. */
const CELL_MAX = 80;
/** How long the filter waits for the next key. */
const TYPING_MS = 300;

const titleOf = (column: string) => column.replace(/^\$/, "");

/** `state` is the id of the export that has the collection. */
export function Table({ state, collection: { name, columns } }: { state: string; collection: Collection }) {
  const [selection, setSelection] = useState<Selection>({ filter: "", column: null, sort: null, descending: false });
  const [skip, setSkip] = useState(0);
  const [typed, setTyped] = useState("");
  const select = (change: Partial<Selection>) => {
    setSelection((selection) => ({ ...selection, ...change }));
    setSkip(0);
  };
  useEffect(() => {
    const timer = typed === selection.filter ? undefined : setTimeout(() => select({ filter: typed }), TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  const request = { state, collection: name, selection };
  const load = useLoad(JSON.stringify([request, skip]), async (signal) => ({
    ...(await post<{ total: number; rows: Row[] }>("api/rows", { ...request, skip, limit: PAGE_ROWS }, signal)),
    skip,
  }));
  const { value, error, isLoading } = load;
  const total = value?.total ?? 0;
  const lastSkip = Math.max(0, Math.ceil(total / PAGE_ROWS) - 1) * PAGE_ROWS;
  // A newer state may have fewer rows.
  useEffect(() => void (value && value.skip > lastSkip && setSkip(lastSkip)), [value]);
  const turn = (label: string, sign: string, to: number) => (
    <button type="button" aria-label={label} disabled={to === skip || to < 0 || to > lastSkip} onClick={() => setSkip(to)}>
      {sign}
    </button>
  );
  return (
    <>
      <form class="row" onSubmit={(event) => event.preventDefault()}>
        <input type="search" class="grows" value={typed} placeholder={`Filter ${name}`} aria-label="Filter" onInput={({ currentTarget }) => setTyped(currentTarget.value)} />
        <select aria-label="Where the filter searches" onChange={({ currentTarget }) => select({ column: columns[currentTarget.selectedIndex - 1] ?? null })}>
          <option>in all columns</option>
          {columns.map((column) => <option key={column}>in {titleOf(column)}</option>)}
        </select>
      </form>
      <div class="scrolled loaded" aria-busy={isLoading}>
        {error && <LoadStatus load={load} />}
        <table class="records" hidden={!value}>
          <thead>
            <tr>
              {columns.map((column) => {
                const isSorted = selection.sort === column;
                return (
                  <th key={column} aria-sort={isSorted ? (selection.descending ? "descending" : "ascending") : undefined}>
                    <button type="button" onClick={() => select({ sort: column, descending: isSorted && !selection.descending })}>
                      {titleOf(column)}
                    </button>
                  </th>
                );
              })}
            </tr>
          </thead>
          {value && <Body key={JSON.stringify([request, value.skip])} rows={value.rows} columns={columns} />}
        </table>
      </div>
      <div class="row footer">
        <span class="steps">
          {turn("First page", "«", 0)}
          {turn("Previous page", "‹", skip - PAGE_ROWS)}
          {turn("Next page", "›", skip + PAGE_ROWS)}
          {turn("Last page", "»", lastSkip)}
        </span>
        <p class="hint grows" role="status">
          {isLoading ? "Reading the rows…" : value && (total === 0 ? "No rows" : `${count(skip + 1)} to ${count(skip + value.rows.length)} of ${count(total)}`)}
        </p>
      </div>
    </>
  );
}

/** The rows of a page. A click on one shows its values below it. */
function Body({ rows, columns }: { rows: Row[]; columns: string[] }) {
  const [opened, open] = useState<number>();
  return (
    <tbody>
      {rows.map((row, place) => {
        const toggle = () => open(place === opened ? undefined : place);
        return (
          <Fragment key={place}>
            <tr class="record" tabIndex={0} aria-selected={place === opened} onClick={toggle} onKeyDown={({ key }) => key === "Enter" && toggle()}>
              {columns.map((column) => <td key={column}>{cut(inWords(row[column], column), CELL_MAX)}</td>)}
            </tr>
            {place === opened && (
              <tr>
                <td colSpan={columns.length}>
                  <div class="json">
                    {Object.entries(row).map(([column, value]) => <Tree key={column} name={titleOf(column)} value={value} levels={2} />)}
                  </div>
                </td>
              </tr>
            )}
          </Fragment>
        );
      })}
    </tbody>
  );
}
