import { useRef, useState } from "preact/hooks";

import { cluster } from "../cluster/live";
import { describeModule } from "../cluster/status";
import { LoadStatus, useOutput } from "../view/load";
import { EventList } from "./events";
import { MethodForm } from "./form";
import { type Interface, isNoService } from "./methods";
import { SqlTables } from "./sql";
import { State } from "./state";

/** The section for SQL is the last, because it appears only if the module turns out to have tables. */
export const DataPage = () => (
  <main>
    <State />
    <div class="pair">
      <Methods />
      <EventList />
    </div>
    <SqlTables />
  </main>
);

/** Forms for the methods of a service. */
function Methods() {
  const service = useOutput<Interface>(["module", "interface"]);
  // The form outlives a failed load, because it holds the operator's input and the outcome of the last call.
  const described = useRef<Interface>(undefined);
  const hasNoMethods = isNoService(service.error);
  described.current = hasNoMethods ? undefined : (service.value ?? described.current);
  const [chosen, choose] = useState("");
  const methods = described.current?.methods ?? [];
  const method = methods.find(({ name }) => name === chosen) ?? methods[0];
  return (
    <section aria-label="Methods" class="panel high">
      <h2>Methods</h2>
      <div class="loaded">
        {hasNoMethods ? <NoMethods /> : <LoadStatus load={service} />}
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
            <MethodForm key={method.name} method={method} types={described.current!.$defs} />
          </>
        )}
      </div>
    </section>
  );
}

/** Points to the client of a module that isn't a service. */
function NoMethods() {
  const node = cluster.value?.nodes.find(({ status }) => status?.module)?.status;
  const page = node && `${node.open ? "http" : "https"}://${node.endpoint}/`;
  return (
    <p class="hint">
      {node ? describeModule(node.module) : "This module"} is called by its own clients, and has no forms here.{" "}
      {page && (
        <>
          If it has a web page, that is at <a href={page} target="_blank" rel="noreferrer">{page}</a>.
        </>
      )}
    </p>
  );
}
