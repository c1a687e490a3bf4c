import { useState } from "preact/hooks";

import { propose } from "../view/command";
import { LIVE, LoadStatus, useOutput } from "../view/load";
import { percent } from "../view/units";
import { describeLimit, describeValue, flagValue } from "./limit-units";

interface Limit {
  name: string;
  value: number | bigint;
  used: number | null;
}

export function Limits() {
  const load = useOutput<{ limits: Limit[] }>(["limits"], LIVE);
  // What was typed outlives the rows, which a failed load removes.
  const [texts, setTexts] = useState<Record<string, string | undefined>>({});
  const row = (limit: Limit) => <Row key={limit.name} limit={limit} typed={texts[limit.name]} setTyped={(text) => setTexts((texts) => ({ ...texts, [limit.name]: text }))} />;
  return (
    <section aria-label="Limits" class="panel">
      <h2>Limits</h2>
      <div class="loaded">
        <LoadStatus load={load} />
        <ul class="list limits">{load.value?.limits.map(row)}</ul>
      </div>
    </section>
  );
}

interface RowProps {
  limit: Limit;
  /** Undefined while the field shows the limit's value. */
  typed?: string;
  setTyped: (text?: string) => void;
}

/** The command parses the text as it was typed, and its output says what the limit has become. */
function Row({ limit: { name, value, used }, typed, setTyped }: RowProps) {
  const { label, meaning } = describeLimit(name);
  const current = flagValue(name, value);
  const isEdited = typed !== undefined && typed !== current;
  const change = () =>
    propose<{ limits: Limit[] }>({
      title: `Change the limit: ${label.toLowerCase()}`,
      command: ["limits", `--${name.replaceAll("_", "-")}=${typed}`],
      text: `The limit is ${describeValue(name, value)} now. The change applies to all nodes.`,
      describeResult: ({ limits }) => `Done. The limit is ${describeValue(name, limits.find((limit) => limit.name === name)!.value)}.`,
      done: () => setTyped(undefined),
    });
  return (
    <li>
      <span class="grows">
        {label} {used !== null && <span class="tag">{percent(used / Math.max(1, Number(value)))} used</span>}
        <small>{meaning}</small>
      </span>
      <form
        class="row"
        onSubmit={(event) => {
          event.preventDefault();
          if (isEdited) change();
        }}
      >
        <input required value={typed ?? current} aria-label={label} onInput={({ currentTarget }) => setTyped(currentTarget.value)} />
        {isEdited && <button type="submit">Change…</button>}
      </form>
    </li>
  );
}
