import { useState } from "preact/hooks";

import { cluster } from "../cluster/live";
import { describeModule } from "../cluster/status";
import { useAnswer } from "../view/answer";
import { CommandText } from "../view/command";
import { Found, Tree } from "../view/tree";
import { count } from "../view/units";
import { EventList } from "./events";
import { MethodForm } from "./form";
import type { Interface } from "./methods";

export function DataPage() {
  const service = useAnswer<Interface | null>(["module", "interface"]);
  const [chosen, choose] = useState("");
  const [calls, setCalls] = useState(0);
  const methods = service.value?.methods ?? [];
  const method = methods.find(({ name }) => name === chosen) ?? methods[0];
  if (service.error?.includes("doesn't describe its methods")) return <OtherData />;
  return (
    <main class="columns">
      <State calls={calls} />
      <section aria-label="Methods">
        <h2>Methods</h2>
        {service.error && <p class="error">{service.error}</p>}
        {method && (
          <>
            <label class="field">
              Method
              <select value={method.name} onChange={({ currentTarget }) => choose(currentTarget.value)}>
                {(["request", "query"] as const).map((kind) => (
                  <optgroup key={kind} label={kind === "request" ? "Change the data" : "Read the data"}>
                    {methods.filter((method) => method.kind === kind).map(({ name }) => <option key={name}>{name}</option>)}
                  </optgroup>
                ))}
              </select>
            </label>
            <MethodForm key={method.name} method={method} types={service.value!.$defs} called={() => setCalls(calls + 1)} />
          </>
        )}
        <EventList />
      </section>
    </main>
  );
}

/** What there is to see of a module that isn't a service. */
function OtherData() {
  const node = cluster.value?.nodes.find(({ status }) => status?.module)?.status;
  const page = node && `${node.open ? "http" : "https"}://${node.endpoint}/`;
  return (
    <main>
      <section aria-label="State">
        <h2>Data</h2>
        <p>
          {node ? describeModule(node.module) : "This module"} has formats of its own, which only its clients can read. So there are no forms for its
          methods, and its state isn't shown. Modules that are written with the crate <code>service</code> have both.
        </p>
        <ul>
          {page && (
            <li>
              Its web page, if it has one: <a href={page} target="_blank" rel="noreferrer">{page}</a>
            </li>
          )}
          <li>
            <a href="#requests">Requests</a> lists what its users have sent.
          </li>
        </ul>
      </section>
      <section aria-label="Events">
        <EventList />
      </section>
    </main>
  );
}

const NO_STATE = "This module keeps its state in a form of its own, which can't be shown here. Services that are written with the crate `service` have a readable state.";

/** The state of a service, as of now or of an earlier log index. It is loaded again after each of the `calls`. */
function State({ calls }: { calls: number }) {
  const [until, setUntil] = useState("");
  const [sought, setSought] = useState("");
  const command = ["replay", "--state", ...(until ? ["--until", until] : [])];
  const { value, error, isLoading, reload } = useAnswer<{ log_index: number; state: unknown }>(command, calls);
  const at = value?.log_index ?? 0;
  return (
    <section aria-label="State" aria-busy={isLoading}>
      <h2>State</h2>
      <form class="row" onSubmit={(event) => event.preventDefault()}>
        <input type="search" class="grows" value={sought} placeholder="Search the state" aria-label="Search the state" onInput={({ currentTarget }) => setSought(currentTarget.value)} />
        <span class="steps">
          <button type="button" aria-label="One entry earlier" disabled={at <= 1} onClick={() => setUntil(String(at - 1))}>
            ‹
          </button>
          <input inputMode="numeric" value={until} placeholder="now" aria-label="After log entry" onChange={({ currentTarget }) => setUntil(currentTarget.value.replace(/\D/g, ""))} />
          <button type="button" aria-label="One entry later" disabled={!until} onClick={() => setUntil(String(at + 1))}>
            ›
          </button>
        </span>
        <button type="button" onClick={() => (until ? setUntil("") : reload())}>
          {until ? "Now" : "Refresh"}
        </button>
      </form>
      {error && <p class="hint">{error.includes("--state is for services") ? NO_STATE : error}</p>}
      {!error && (
        <p class="hint">{isLoading ? "Loading…" : `After log entry ${count(at)}. To correct something, call a method.`}</p>
      )}
      {value && <div class="json">{sought ? <Found value={value.state} sought={sought} /> : <Tree value={value.state} />}</div>}
      <CommandText command={command} />
    </section>
  );
}
