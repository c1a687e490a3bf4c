import type { ComponentChildren } from "preact";

interface Props {
  title: string;
  error: string | undefined;
  reload: () => void;
  /** Says which items the list leaves out. */
  footnote: ComponentChildren;
  children: ComponentChildren;
}

/** A section with a list that a command has returned, and a button that runs the command again. */
export function ListSection({ title, error, reload, footnote, children }: Props) {
  return (
    <section aria-label={title}>
      <header>
        <h2>{title}</h2>
        <button type="button" onClick={reload}>
          Refresh
        </button>
      </header>
      {error && <p class="hint">{error}</p>}
      <ul class="list listed">{children}</ul>
      {footnote && <p class="hint">{footnote}</p>}
    </section>
  );
}
