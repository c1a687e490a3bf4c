// Actions are commands of `replicator`: a dialog shows the command before it runs, and then its result.

import { signal } from "@preact/signals";
import { useEffect, useRef, useState } from "preact/hooks";

import { ask, type Command } from "../api";
import { Dialog } from "./dialog";
import { Tree } from "./tree";

export interface Action {
  title: string;
  command: Command;
  /** What the command does. */
  text: string;
  /** The data that the command destroys. */
  losses?: string[];
  isDangerous?: boolean;
  /** Says what the operator must know of the command's result. */
  describeResult?: (result: unknown) => string;
  /** Called with the command's result after it has succeeded. */
  done?: (result: unknown) => void;
}

const open = signal<Action>();

/** Shows what an action does, and its command. Runs it if the operator wants it. */
export const propose = (action: Action) => (open.value = action);

/** The command as it is typed in a shell. */
export const typed = (command: Command) => ["replicator", ...command].map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");

export const CommandText = ({ command }: { command: Command }) => (
  <p class="command">
    <code>{typed(command)}</code>
    <button type="button" onClick={() => navigator.clipboard.writeText(typed(command))}>
      Copy
    </button>
  </p>
);

/** Shows the dialog of the last action that was proposed. */
export const CommandDialog = () => open.value && <Confirmation key={open.value.title} action={open.value} />;

function Confirmation({ action }: { action: Action }) {
  const [state, setState] = useState<{ isRunning?: boolean; result?: unknown; error?: string }>({});
  const hasLosses = (action.losses?.length ?? 0) > 0;
  const start = useRef<HTMLButtonElement>(null);
  const ending = useRef(new AbortController());
  useEffect(() => {
    // Enter must not destroy anything by accident.
    if (!action.isDangerous && !hasLosses) start.current?.focus();
    return () => ending.current.abort();
  }, []);
  const execute = async () => {
    setState({ isRunning: true });
    try {
      const result = await ask(action.command, { signal: ending.current.signal });
      setState({ result: result ?? null });
      action.done?.(result);
    } catch (error) {
      setState({ error: (error as Error).message });
    }
  };
  return (
    <Dialog title={action.title} close={() => (open.value = undefined)}>
      {state.result === undefined && <p>{action.text}</p>}
      {hasLosses && state.result === undefined && (
        <div class="error losses" role="alert">
          <b>This data would be lost:</b>
          <ul>{action.losses!.map((loss) => <li key={loss}>{loss}</li>)}</ul>
        </div>
      )}
      <CommandText command={action.command} />
      {state.error && (
        <p class="error" role="alert">
          {state.error}
        </p>
      )}
      {state.result !== undefined && (
        <>
          <p class="success" role="status">
            Done. {action.describeResult?.(state.result)}
          </p>
          {state.result !== null && <Tree name="result" value={state.result} />}
        </>
      )}
      <div class="row">
        {state.result === undefined && (
          <button ref={start} type="button" class={action.isDangerous || hasLosses ? "danger" : "primary"} disabled={state.isRunning} onClick={execute}>
            {state.isRunning ? "Running…" : hasLosses ? "Run, and lose it" : "Run"}
          </button>
        )}
        <button type="button" onClick={() => (open.value = undefined)}>
          {state.result === undefined ? "Cancel" : "Close"}
        </button>
      </div>
    </Dialog>
  );
}
