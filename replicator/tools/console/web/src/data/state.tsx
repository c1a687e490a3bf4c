import { useRef, useState } from "preact/hooks";

import { post } from "../api";
import { useLoaded } from "../view/answer";
import { CommandText } from "../view/command";
import { count, when } from "../view/units";
import { type Collection, Table } from "./table";

/** An export of the state, which the console keeps. */
interface Export {
  id: string;
  log_index: number;
  time_us: number;
  collections: Collection[];
}

/** The collection with the values that belong to no other one. */
const FIELDS = "_fields";
const NO_STATE = "This module keeps its state in a form of its own, which only its clients can read.";

/** The collections of the state, as of now or of an earlier log index. They are loaded again after each of the `calls`. */
export function State({ calls }: { calls: number }) {
  const [until, setUntil] = useState("");
  const [refreshes, setRefreshes] = useState(0);
  const [chosen, choose] = useState("");
  // Only a call and the button ask for a new export. A look at the page is content with a recent one.
  const loadedVersion = useRef(0);
  const version = calls + refreshes;
  const { value, error, isLoading } = useLoaded(`${until} ${version}`, async (signal) => {
    const state = await post<Export>("api/state", { log_index: until ? Number(until) : null, refresh: version !== loadedVersion.current }, signal);
    loadedVersion.current = version;
    return state;
  });
  const at = value?.log_index ?? Number(until);
  const collections = value?.collections ?? [];
  const largest = collections.filter(({ name }) => name !== FIELDS).toSorted((a, b) => b.rows * b.columns.length - a.rows * a.columns.length)[0];
  const collection = collections.find(({ name }) => name === chosen) ?? largest ?? collections[0];
  if (error?.includes("a form of its own")) {
    return (
      <section aria-label="State">
        <h2>State</h2>
        <p class="hint">{NO_STATE}</p>
      </section>
    );
  }
  return (
    <section aria-label="State" aria-busy={isLoading}>
      <form class="row" onSubmit={(event) => event.preventDefault()}>
        <h2>State</h2>
        <p class="hint grows">{isLoading ? "Reading the state…" : value && `after entry ${count(at)}, at ${when(value.time_us / 1_000)}`}</p>
        <span class="steps">
          <button type="button" aria-label="One entry earlier" disabled={at <= 1} onClick={() => setUntil(String(at - 1))}>
            ‹
          </button>
          <input inputMode="numeric" value={until} placeholder="latest" aria-label="After log entry" onChange={({ currentTarget }) => setUntil(currentTarget.value.replace(/\D/g, ""))} />
          <button type="button" aria-label="One entry later" disabled={!until} onClick={() => setUntil(String(at + 1))}>
            ›
          </button>
        </span>
        <button type="button" onClick={() => (until ? setUntil("") : setRefreshes(refreshes + 1))}>
          {until ? "Latest" : "Refresh"}
        </button>
      </form>
      {error && <p class="error">{error}</p>}
      {value && !collection && <p class="hint">The state is empty.</p>}
      {value && collection && (
        <>
          <div class="collections" role="group" aria-label="Collections">
            {collections.map(({ name, rows }) => (
              <button key={name} type="button" aria-pressed={name === collection.name} onClick={() => choose(name)}>
                {name === FIELDS ? "other values" : name} <small>{count(rows)}</small>
              </button>
            ))}
          </div>
          <Table key={collection.name} state={value.id} collection={collection} />
          <CommandText command={["export", collection.name, ...(until ? ["--index", until] : [])]} />
        </>
      )}
    </section>
  );
}
