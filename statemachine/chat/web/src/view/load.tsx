// The way to load what a component shows. It tells "failed" from "nothing found", and tries again by itself.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { explain, Refused } from "../chat/client";
import { pause, trouble } from "../net/nodes";
import { visible } from "./text";

const RETRY_MS = { min: 500, max: 8_000 };
/** How long a search waits for the next key. */
export const TYPING_MS = 250;

interface Options {
  /** If this changes, the value is loaded again, and the old value is shown meanwhile. */
  revision?: unknown;
  /** Delay before each load. */
  delayMs?: number;
}

export interface Loaded<T> {
  /** The last result, or a part of the first one. Undefined before that. */
  value?: T;
  /** Whether `value` is complete and current. Only then does an empty value mean "nothing found". */
  isDone: boolean;
  /** The progress or the error. Render it where the value would be. */
  status: ComponentChildren;
  reload(): void;
}

/** Lets a long load show a partial result. Throws if nobody needs the result any more. */
export type Publish<T> = (partial: T) => void;

/** Loads a value, and starts anew whenever an element of `key` changes. Repeats the load after any error but a refusal. */
export function useLoad<T>(key: unknown[], load: (publish: Publish<T>) => Promise<T>, { revision, delayMs = 0 }: Options = {}): Loaded<T> {
  const [state, setState] = useState<{ value?: T; isDone?: boolean; error?: string }>({});
  const latest = useRef(load);
  latest.current = load;
  const reload = useRef(() => {});

  useLayoutEffect(() => {
    const abort = new AbortController();
    const { signal } = abort;
    let [isRunning, isStale, hasResult] = [false, false, false];
    const publish = (value: T) => {
      signal.throwIfAborted();
      if (!hasResult) setState({ value });
    };
    // A running load isn't restarted, but followed by another. Otherwise frequent revisions would starve it.
    const run = async () => {
      for (let retryMs = RETRY_MS.min; isStale; ) {
        if (delayMs > 0) await pause(delayMs);
        if (signal.aborted) return;
        isStale = false;
        try {
          const value = await latest.current(publish);
          hasResult = true;
          if (!signal.aborted) setState({ value, isDone: true });
        } catch (error) {
          if (signal.aborted) return;
          const isFinal = error instanceof Refused;
          setState(({ value }) => ({ value, error: isFinal ? error.message : `${explain(error)} Trying again…` }));
          if (isFinal) continue;
          isStale = true;
          await pause(retryMs);
          retryMs = Math.min(retryMs * 2, RETRY_MS.max);
        }
      }
      isRunning = false;
    };
    setState({});
    reload.current = () => {
      isStale = true;
      setState((state) => ({ ...state, isDone: false }));
      if (isRunning) return;
      isRunning = true;
      void run();
    };
    return () => abort.abort();
  }, key);
  useLayoutEffect(() => reload.current(), [...key, revision]);

  const { value, isDone = false } = state;
  // A query is repeated for a long time before it fails, so don't wait for that.
  const error = state.error ?? (!isDone && trouble.value && "No server answers. Trying again…");
  const status = error ? (
    <p class="error" role="alert">
      {visible(error)}
    </p>
  ) : (
    !isDone && (
      <p class="hint progress" role="status">
        Loading…
      </p>
    )
  );
  return { value, isDone, status, reload: () => reload.current() };
}

/** Returns the limit of a list, which begins anew if `key` changes, and a button that raises the limit by `step`. */
export function useLimit(key: unknown, step: number) {
  const [raised, setRaised] = useState({ key, limit: step });
  const limit = raised.key === key ? raised.limit : step;
  const more = (
    <button type="button" class="link more" onClick={() => setRaised({ key, limit: limit + step })}>
      Show more
    </button>
  );
  return [limit, more] as const;
}
