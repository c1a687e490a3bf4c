// The one way to load: `useLoad` for a result, and `useFollow` for a command that goes on printing.

import { useEffect, useState } from "preact/hooks";

import { ask, type Command, CommandError, revision, run, USAGE } from "../api";

export interface Load<T> {
  /** Undefined until the first result, and after an error, so that nothing outdated is shown. */
  value?: T;
  error?: string;
  /** False during a periodic refresh. */
  isLoading: boolean;
  reload: () => void;
}

interface LoadOptions {
  /** Loads again at this interval, while the page is visible. */
  refreshMs?: number;
}

/** For lists that change without the operator, and are cheap to load. */
export const LIVE: LoadOptions = { refreshMs: 3_000 };
const RETRY_MS = 3_000;

/** Loads the output of a command, as {@link useLoad} does. */
export const useOutput = <T,>(command: Command, options?: LoadOptions) => useLoad(JSON.stringify(command), (signal) => ask<T>(command, { signal }), options);

/**
 * Calls `fetchValue`, and again when `key` changes, or the page has changed the cluster. The last value stays meanwhile.
 * A call that fails is repeated, unless its arguments are wrong.
 */
export function useLoad<T>(key: string, fetchValue: (signal: AbortSignal) => Promise<T>, { refreshMs }: LoadOptions = {}): Load<T> {
  const [state, setState] = useState<Omit<Load<T>, "reload">>({ isLoading: true });
  const [reloads, setReloads] = useState(0);
  useEffect(() => {
    const ending = new AbortController();
    const { signal } = ending;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const load = async () => {
      const { value, error } = await fetchValue(signal).then(
        (value) => ({ value, error: undefined }),
        (error: Error) => ({ value: undefined, error }),
      );
      if (signal.aborted) return;
      setState({ value, error: error?.message, isLoading: false });
      const delayMs = error && isRetryable(error) ? RETRY_MS : refreshMs;
      if (delayMs !== undefined) repeat(delayMs);
    };
    // Repetitions take turns, across tabs. A browser has six connections to the console, and actions need one of them.
    const repeat = (delayMs: number) => {
      timer = setTimeout(() => (document.hidden ? repeat(delayMs) : navigator.locks.request("repeated load", load)), delayMs);
    };
    setState(({ value }) => ({ value, isLoading: true }));
    void load();
    return () => {
      clearTimeout(timer);
      ending.abort();
    };
  }, [key, reloads, revision.value]);
  return { ...state, reload: () => setReloads((reloads) => reloads + 1) };
}

const isRetryable = (error: Error) => !(error instanceof CommandError && error.exitCode === USAGE);

/** Shows why a load has no value. */
export function LoadStatus({ load: { value, error, isLoading }, loading = "Loading…" }: { load: Load<unknown>; loading?: string }) {
  if (error) return <p class="error" role="alert">{error}</p>;
  return isLoading && value === undefined ? <p class="hint">{loading}</p> : null;
}

export interface Followed<T> {
  /** The newest output is the first. `number` counts from 1. */
  outputs: { number: number; time: number; output: T }[];
  notes: string[];
  error?: string;
}

const NOTES_MAX = 5;

/**
 * Runs `command` until it changes, and returns its last `outputsMax` outputs. If it ends, it is started again, unless its
 * arguments are wrong. Each start begins with an empty list, which therefore has no gaps.
 */
export function useFollow<T>(command: Command | undefined, outputsMax: number): Followed<T> {
  const [state, setState] = useState<Followed<T>>({ outputs: [], notes: [] });
  useEffect(() => {
    if (!command) return;
    const ending = new AbortController();
    const { signal } = ending;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const follow = async () => {
      let now: Followed<T> = { outputs: [], notes: [] };
      const update = (change: Partial<Followed<T>>) => void (signal.aborted || setState((now = { ...now, ...change })));
      const note = (text: string) => update({ notes: [...now.notes, text].slice(-NOTES_MAX) });
      try {
        for await (const output of run(command, { signal, note, started: () => update({}) })) {
          const number = (now.outputs[0]?.number ?? 0) + 1;
          update({ outputs: [{ number, time: Date.now(), output: output as T }, ...now.outputs].slice(0, outputsMax) });
        }
        throw new Error("The command has ended.");
      } catch (error) {
        if (signal.aborted) return;
        setState((shown) => ({ ...shown, error: (error as Error).message }));
        if (isRetryable(error as Error)) timer = setTimeout(follow, RETRY_MS);
      }
    };
    setState({ outputs: [], notes: [] });
    void follow();
    return () => {
      clearTimeout(timer);
      ending.abort();
    };
  }, [JSON.stringify(command)]);
  return state;
}
