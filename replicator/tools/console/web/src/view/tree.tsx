// A JSON value as a tree that people can open and search.

import { useState } from "preact/hooks";

import { count, cut } from "./units";

/** How many characters of a value are shown at first. */
const LEAF_MAX = 300;
/** How many children are shown before a button shows more. */
const CHILDREN_MAX = 100;
const FOUND_MAX = 200;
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
export function Leaf({ value }: { value: unknown }) {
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

/** All values below `value`, with their paths. */
export function* valuesOf(value: unknown, path = ""): Generator<[path: string, value: unknown]> {
  if (typeof value !== "object" || value === null || Object.keys(value).length === 0) return yield [path, value];
  for (const [key, child] of Object.entries(value)) {
    yield* valuesOf(child, Array.isArray(value) ? `${path}[${key}]` : path ? `${path}.${key}` : key);
  }
}

/** The values whose path or text contains a text. */
export function Found({ value, sought }: { value: unknown; sought: string }) {
  const wanted = sought.toLowerCase();
  const found: [string, unknown][] = [];
  for (const [path, leaf] of valuesOf(value)) {
    if (found.length > FOUND_MAX) break;
    if (`${path} ${textOf(leaf)}`.toLowerCase().includes(wanted)) found.push([path, leaf]);
  }
  if (found.length === 0) return <p class="hint">Nothing here contains “{sought}”.</p>;
  return (
    <>
      {found.slice(0, FOUND_MAX).map(([path, leaf]) => (
        <div key={path} class="leaf">
          <span class="key">{path}</span> <Leaf value={leaf} />
        </div>
      ))}
      {found.length > FOUND_MAX && <p class="hint">There are more. Search for a longer text.</p>}
    </>
  );
}
