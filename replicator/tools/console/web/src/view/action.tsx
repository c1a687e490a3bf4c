// The one way to act: an action starts once, shows that it runs, and ends as done, failed or unknown.

import { signal } from "@preact/signals";
import { useEffect, useRef, useState } from "preact/hooks";

import { type RunOptions, UnknownOutcome } from "../api";

export interface Action<T> {
  isRunning: boolean;
  /** Set after the last run has succeeded. */
  done?: { value: T };
  error?: Error;
  /** What the commands of the last run have remarked. */
  notes: string[];
  /** Calls `work`, unless the action is running. `work` passes its options to the commands that it runs. */
  start: (work: (options: RunOptions) => Promise<T>) => Promise<void>;
  /** Stops waiting, which also ends the running command. */
  stop: () => void;
}

/** The error of an action whose place on the page was left while it ran. */
const orphanedError = signal<Error>();

/** An action goes on if its component is removed. {@link OrphanedError} then shows its error. */
export function useAction<T = unknown>(): Action<T> {
  const [state, setState] = useState<Omit<Action<T>, "start" | "stop">>({ isRunning: false, notes: [] });
  const running = useRef<AbortController>(undefined);
  const isMounted = useRef(true);
  useEffect(() => () => void (isMounted.current = false), []);
  const start: Action<T>["start"] = async (work) => {
    if (running.current) return;
    const { signal } = (running.current = new AbortController());
    const notes: string[] = [];
    const show = (change: Partial<typeof state>) => setState({ isRunning: false, notes: [...notes], ...change });
    const note = (text: string) => {
      notes.push(text);
      show({ isRunning: true });
    };
    show({ isRunning: true });
    try {
      show({ done: { value: await work({ signal, note }) } });
    } catch (error) {
      const isCancelled = signal.aborted && !(error instanceof UnknownOutcome);
      if (isMounted.current) show(isCancelled ? {} : { error: error as Error });
      else orphanedError.value = error as Error;
    }
    running.current = undefined;
  };
  return { ...state, start, stop: () => running.current?.abort() };
}

/** Shows that an action runs, its notes, and its error. */
export function ActionStatus({ action, running = "Running…" }: { action: Omit<Action<unknown>, "start" | "stop">; running?: string }) {
  return (
    <>
      {action.isRunning && <p class="hint running" role="status">{running}</p>}
      {action.notes.map((note, place) => <p key={place} class="hint">{note}</p>)}
      {action.error && <ErrorText error={action.error} />}
    </>
  );
}

function ErrorText({ error }: { error: Error }) {
  const text = useRef<HTMLParagraphElement>(null);
  useEffect(() => void text.current?.scrollIntoView({ block: "nearest" }), [error]);
  const isUnknown = error instanceof UnknownOutcome;
  return (
    <p ref={text} class={isUnknown ? "unknown" : "error"} role="alert">
      {isUnknown && <b>This may or may not have taken effect. Check that before you repeat it. </b>}
      {error.message}
    </p>
  );
}

export const OrphanedError = () =>
  orphanedError.value && (
    <aside class="orphaned" aria-label="An earlier action">
      <h2>An earlier action hasn't succeeded</h2>
      <ErrorText error={orphanedError.value} />
      <button type="button" onClick={() => (orphanedError.value = undefined)}>
        Close
      </button>
    </aside>
  );

/**
 * Makes a double click, and an Enter key that is held down, count once. An action may end between the two clicks, and the
 * second click may hit a button that the first has put there. Buttons that turn pages count each click.
 */
export function ignoreRepeatedInput() {
  const ignore = (event: Event) => {
    event.preventDefault();
    event.stopPropagation();
  };
  const isButton = ({ target }: Event) => target instanceof Element && target.closest("button:not(.steps button)");
  addEventListener("click", (event) => event.detail > 1 && isButton(event) && ignore(event), { capture: true });
  const isNewLine = ({ target, ctrlKey, metaKey }: KeyboardEvent) => target instanceof HTMLTextAreaElement && !ctrlKey && !metaKey;
  addEventListener("keydown", (event) => event.key === "Enter" && event.repeat && !isNewLine(event) && ignore(event), { capture: true });
}
