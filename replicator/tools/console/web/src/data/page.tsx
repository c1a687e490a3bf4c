import { useState } from "preact/hooks";

import { cluster } from "../cluster/live";
import { describeModule } from "../cluster/status";
import { useAnswer } from "../view/answer";
import { EventList } from "./events";
import { MethodForm } from "./form";
import type { Interface } from "./methods";
import { SqlTables } from "./sql";
import { State } from "./state";

export function DataPage() {
  const [calls, setCalls] = useState(0);
  const called = () => setCalls((calls) => calls + 1);
  return (
    <main>
      <SqlTables changed={called} />
      <State calls={calls} />
      <div class="pair">
        <Methods called={called} />
        <section aria-label="Events">
          <EventList />
        </section>
      </div>
    </main>
  );
}

/** Forms for the methods of a service. */
function Methods({ called }: { called: () => void }) {
  const service = useAnswer<Interface | null>(["module", "interface"]);
  const [chosen, choose] = useState("");
  const methods = service.value?.methods ?? [];
  const method = methods.find(({ name }) => name === chosen) ?? methods[0];
  return (
    <section aria-label="Methods">
      <h2>Methods</h2>
      {service.error?.includes("doesn't describe its methods") ? <NoMethods /> : service.error && <p class="error">{service.error}</p>}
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
          <MethodForm key={method.name} method={method} types={service.value!.$defs} called={called} />
        </>
      )}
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
