// A JSON value as a tree that people can open.

import { useState } from "preact/hooks";

import { count, cut } from "./units";

/** How many characters of a value are shown at first. */
const LEAF_MAX = 300;
/** How many children are shown before a button shows more. */
const CHILDREN_MAX = 100;
/** Values with at most so many children are open at the beginning, if they are near the root. */
const OPEN_MAX = 20;

interface Props {
  value: unknown;
  name?: string;
  /** How many more levels are open at the beginning. The root of a tree has no name, and is always open. */
  levels?: number;
}

export function Tree({ value, name, levels = name === undefined ? 2 : 0 }: Props) {
  const [opened, setOpened] = useState(name === undefined || (levels > 0 && Object.keys(value ?? {}).length <= OPEN_MAX));
  const [shown, setShown] = useState(CHILDREN_MAX);
  const label = name !== undefined && <span class="key">{name}</span>;
  if (typeof value !== "object" || value === null) {
    return (
      <div class="leaf">
        {label} <Leaf value={value} />
      </div>
    );
  }
  const children = Object.entries(value);
  const size = Array.isArray(value) ? `[${children.length}]` : `{${children.length}}`;
  return (
    <details class="tree" open={opened} onToggle={({ currentTarget }) => setOpened(currentTarget.open)}>
      <summary>
        {label} <small>{size}</small>
      </summary>
      {opened && children.slice(0, shown).map(([key, child]) => <Tree key={key} name={key} value={child} levels={levels - 1} />)}
      {opened && children.length > shown && (
        <button type="button" class="link" onClick={() => setShown(shown + CHILDREN_MAX)}>
          {children.length - shown} more
        </button>
      )}
    </details>
  );
}

/** A value. A long one is cut, and a button shows the rest. */
function Leaf({ value }: { value: unknown }) {
  const [isWhole, setWhole] = useState(false);
  const text = textOf(value);
  return (
    <span class={`value ${value === null ? "null" : typeof value}`}>
      {isWhole ? text : cut(text, LEAF_MAX)}{" "}
      {!isWhole && text.length > LEAF_MAX && (
        <button type="button" class="link" onClick={() => setWhole(true)}>
          all {count(text.length)} characters
        </button>
      )}
    </span>
  );
}

/** A value on one line. */
export const textOf = (value: unknown): string =>
  JSON.stringify(value, (_, inner: unknown) => (typeof inner === "bigint" ? String(inner) : inner)) ?? "";
