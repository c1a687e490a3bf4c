import { useState } from "preact/hooks";

import { useAnswer } from "../view/answer";
import { propose } from "../view/command";
import { percent } from "../view/units";
import { describeLimit, parseAmount, unitFor } from "./limit-units";

interface Limit {
  name: string;
  value: number | bigint;
  used: number | null;
}

export function Limits() {
  const { value, error, reload } = useAnswer<{ limits: Limit[] }>(["limits"]);
  return (
    <section aria-label="Limits">
      <h2>Limits</h2>
      {error && <p class="error">{error}</p>}
      <ul class="list limits">
        {value?.limits.map((limit) => <Row key={`${limit.name} ${limit.value}`} limit={limit} reload={reload} />)}
      </ul>
    </section>
  );
}

function Row({ limit: { name, value: exact, used }, reload }: { limit: Limit; reload: () => void }) {
  const { label, meaning, units } = describeLimit(name);
  const value = Number(exact);
  const [unit, size] = unitFor(value, units);
  const [entered, enter] = useState({ text: String(value / size), unit });
  const next = parseAmount(entered.text, units.find(([name]) => name === entered.unit)![1]);
  const change = () =>
    propose({
      title: `Change the limit: ${label.toLowerCase()}`,
      command: ["limits", `--${name.replaceAll("_", "-")}`, String(next)],
      text: `From ${value / size} ${unit} to ${entered.text} ${entered.unit}, on all nodes.`,
      done: reload,
    });
  return (
    <li>
      <span class="grows">
        {label} {used !== null && <span class="tag">{percent(used / Math.max(1, value))} used</span>}
        <small>{meaning}</small>
      </span>
      <form
        class="row"
        onSubmit={(event) => {
          event.preventDefault();
          if (next !== undefined) change();
        }}
      >
        <input inputMode="decimal" required value={entered.text} aria-label={label} onInput={({ currentTarget }) => enter({ ...entered, text: currentTarget.value })} />
        <select aria-label={`${label}: unit`} value={entered.unit} disabled={units.length === 1} onChange={({ currentTarget }) => enter({ ...entered, unit: currentTarget.value })}>
          {units.map(([name]) => <option key={name}>{name}</option>)}
        </select>
        {(entered.text !== String(value / size) || entered.unit !== unit) && (
          <button type="submit" disabled={next === undefined}>
            {next === undefined ? "Not a number" : "Change…"}
          </button>
        )}
      </form>
    </li>
  );
}
