import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { ask, download, exportState } from "../api";
import { ActionStatus, useAction } from "../view/action";
import { CommandText } from "../view/command";
import { LoadStatus, useLoad } from "../view/load";
import { count, when } from "../view/units";
import { type Collection, Table } from "./table";

/** The output of `replicator export`, and the `id` by which the console serves its rows. */
interface Export {
  id: string;
  log_index: number;
  time_us: number;
  collections: Collection[];
}

/** The collection with the values that belong to no other one. */
const FIELDS = "_fields";
const NO_STATE = "This module keeps its state in a form of its own, which only its clients can read.";

/** The collections of the state, as of now or of an earlier log index. */
export function State() {
  const [until, setUntil] = useState("");
  const [chosen, choose] = useState("");
  const load = useLoad(until, (signal) => exportState<Export>(until || null, signal));
  const { value, error, isLoading } = load;
  const at = Number(until || value?.log_index);
  const collections = value?.collections ?? [];
  const largest = collections.filter(({ name }) => name !== FIELDS).toSorted((a, b) => b.rows * b.columns.length - a.rows * a.columns.length)[0];
  const collection = collections.find(({ name }) => name === chosen) ?? largest ?? collections[0];
  const buttons = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => void (buttons.current && revealPressed(buttons.current)), [collection?.name]);
  return (
    <section aria-label="State" aria-busy={isLoading} class="panel state">
      <form class="row" onSubmit={(event) => event.preventDefault()}>
        <h2>State</h2>
        <p class="hint grows position">{isLoading ? "Reading the state…" : value && `after entry ${count(at)}, at ${when(value.time_us / 1_000)}`}</p>
        <span class="steps">
          <button type="button" aria-label="One entry earlier" disabled={!(at > 1)} onClick={() => setUntil(String(at - 1))}>
            ‹
          </button>
          <input inputMode="numeric" value={until} placeholder="entry" aria-label="After log entry" onChange={({ currentTarget }) => setUntil(currentTarget.value.trim())} />
          <button type="button" aria-label="One entry later" disabled={!until || !(at >= 0)} onClick={() => setUntil(String(at + 1))}>
            ›
          </button>
        </span>
        <button type="button" onClick={() => (until ? setUntil("") : load.reload())}>
          {until ? "Latest" : "Refresh"}
        </button>
      </form>
      {error && (error.includes("a form of its own") ? <p class="hint">{NO_STATE}</p> : <LoadStatus load={load} />)}
      {value && !collection && <p class="hint">The state is empty.</p>}
      {value && collection && (
        <>
          <div ref={buttons} class="collections" role="group" aria-label="Collections">
            {collections.map(({ name, rows }) => (
              <button key={name} type="button" aria-pressed={name === collection.name} onClick={() => choose(name)}>
                {name === FIELDS ? "other values" : name} <small>{count(rows)}</small>
              </button>
            ))}
          </div>
          <Table key={collection.name} state={value.id} collection={collection} />
          <Downloads key={`download ${collection.name}`} name={collection.name} flags={until ? [`--index=${value.log_index}`] : []} />
        </>
      )}
    </section>
  );
}

/** Scrolls `box` until its pressed button is in view. `scrollIntoView` would also scroll the page. */
function revealPressed(box: HTMLElement): void {
  const [outer, inner] = [box, box.querySelector('[aria-pressed="true"]')!].map((element) => element.getBoundingClientRect()) as [DOMRect, DOMRect];
  box.scrollTop += Math.min(inner.top - outer.top, Math.max(0, inner.bottom - outer.bottom));
}

/** Spreadsheets in languages with a decimal comma expect semicolons between the cells. */
const CSV_FLAGS = ["--format=csv", ...((1.5).toLocaleString().includes(",") ? ["--semicolons"] : [])];

/** Buttons that download what `replicator export` writes for the collection `name`. */
function Downloads({ name, flags }: { name: string; flags: string[] }) {
  const action = useAction();
  const save = (extension: string, ...format: string[]) =>
    action.start(async (options) => {
      const file = `${crypto.randomUUID()}.${extension}`;
      await ask(["export", ...flags, ...format, `--file=${file}`, "--", name], options);
      download(file, `${name}.${extension}`);
    });
  return (
    <>
      <div class="row footer">
        <span class="hint">Download all rows as</span>
        <button type="button" disabled={action.isRunning} onClick={() => save("csv", ...CSV_FLAGS)}>
          CSV
        </button>
        <button type="button" disabled={action.isRunning} onClick={() => save("jsonl")}>
          JSON lines
        </button>
      </div>
      <ActionStatus action={action} running="Exporting…" />
      <CommandText command={["export", ...flags, "--", name]} />
    </>
  );
}
