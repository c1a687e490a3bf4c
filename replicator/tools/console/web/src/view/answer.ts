import { useEffect, useRef, useState } from "preact/hooks";

import { ask, type Command, type CommandError, run, USAGE } from "../api";

export interface Answer<T> {
  value?: T;
  error?: string;
  isLoading: boolean;
  reload: () => void;
}

/** Milliseconds until a command that has failed is repeated. */
const RETRY_MS = 5_000;

/** Runs a command, again when it changes, and returns its result. */
export const useAnswer = <T>(command: Command) => useLoaded(JSON.stringify(command), (signal) => ask<T>(command, { signal }));

/**
 * Calls `fetchValue`, again when `key` changes, and returns its result. While it runs, the last result stays. A call that
 * fails is repeated, unless its arguments are wrong.
 */
export function useLoaded<T>(key: string, fetchValue: (signal: AbortSignal) => Promise<T>): Answer<T> {
  const [state, setState] = useState<{ value?: T; error?: string; isLoading: boolean }>({ isLoading: true });
  const [round, setRound] = useState(0);
  useEffect(() => {
    const ending = new AbortController();
    const { signal } = ending;
    const load = async () => {
      try {
        const value = await fetchValue(signal);
        if (!signal.aborted) setState({ value, isLoading: false });
      } catch (error) {
        if (signal.aborted) return;
        const { message, exitCode } = error as CommandError;
        setState({ error: message, isLoading: false });
        const retry = exitCode === USAGE ? undefined : setTimeout(load, RETRY_MS);
        signal.addEventListener("abort", () => clearTimeout(retry));
      }
    };
    setState(({ value }) => ({ value, isLoading: true }));
    void load();
    return () => ending.abort();
  }, [key, round]);
  return { ...state, reload: () => setRound((round) => round + 1) };
}

/** Runs commands that go on until they are stopped, such as a live query. A new one ends the one before. */
export function useStream() {
  const ending = useRef<AbortController>(undefined);
  const [isRunning, setRunning] = useState(false);
  const stop = () => {
    ending.current?.abort();
    setRunning(false);
  };
  useEffect(() => () => ending.current?.abort(), []);
  const start = async (command: Command, take: (output: unknown) => void) => {
    ending.current?.abort();
    const own = (ending.current = new AbortController());
    setRunning(true);
    try {
      for await (const output of run(command, { signal: own.signal })) take(output);
    } catch (error) {
      if (!own.signal.aborted) throw error;
    } finally {
      if (ending.current === own) setRunning(false);
    }
  };
  return { isRunning, start, stop };
}
