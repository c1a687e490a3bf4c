import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { type Load, LoadStatus } from "./load";
import { count } from "./units";

interface ListSectionProps {
  title: string;
  load: Load<unknown>;
  /** A field that filters the list. */
  filter?: ComponentChildren;
  children: ComponentChildren;
}

/** A section with a list that a command has returned, and a button that runs the command again. */
export function ListSection({ title, load, filter, children }: ListSectionProps) {
  return (
    <section aria-label={title} aria-busy={load.isLoading} class="panel">
      <header>
        <h2>{title}</h2>
        <button type="button" onClick={load.reload}>
          Refresh
        </button>
      </header>
      {filter}
      <div class="loaded">
        <LoadStatus load={load} />
        {children}
      </div>
    </section>
  );
}

/** Returns how many items a list shows, and a function that triples this limit. The function is undefined at `max`. */
export function useLimit(first: number, max = Infinity): [limit: number, raise?: () => void] {
  const [limit, setLimit] = useState(first);
  return limit < max ? [limit, () => setLimit(Math.min(max, 3 * limit))] : [limit];
}

/** Says that a list leaves out `omitted` items, and offers them. `children` say how to find them without `showMore`. */
export const More = ({ omitted, showMore, children }: { omitted: number; showMore?: () => void; children?: ComponentChildren }) =>
  omitted > 0 ? (
    <p class="hint">
      {count(omitted)} more {omitted === 1 ? "isn't" : "aren't"} shown. {showMore ? <button type="button" class="link" onClick={showMore}>Show more</button> : children}
    </p>
  ) : null;
