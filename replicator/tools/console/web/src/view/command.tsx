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
  /** The command with `--yes`. It runs only after the dialog has shown the losses: those above, or those of an error. */
  acceptingLosses?: Command;
  isDangerous?: boolean;
  /** Says what the operator must know of the command's result. */
  describeResult?: (result: unknown) => string;
  /** Called with the command's result after it has succeeded. */
  done?: (result: unknown) => void;
}

/** Matches the error of a command that would lose data and lacks `--yes`, and captures the loss. */
const UNCONFIRMED = /([^]*)\nThere is no terminal at which to ask/;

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
  const [reportedLoss, setReportedLoss] = useState("");
  const losses = reportedLoss ? [reportedLoss] : (action.losses ?? []);
  const hasLosses = losses.length > 0;
  const command = (hasLosses && action.acceptingLosses) || action.command;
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
      const result = await ask(command, { signal: ending.current.signal });
      setState({ result: result ?? null });
      action.done?.(result);
    } catch (error) {
      const { message } = error as Error;
      const loss = action.acceptingLosses && UNCONFIRMED.exec(message)?.[1];
      if (loss) setReportedLoss(loss);
      setState(loss ? {} : { error: message });
    }
  };
  return (
    <Dialog title={action.title} close={() => (open.value = undefined)}>
      {state.result === undefined && <p>{action.text}</p>}
      {hasLosses && state.result === undefined && (
        <div class="error losses" role="alert">
          <b>This data would be lost:</b>
          <ul>{losses.map((loss) => <li key={loss}>{loss}</li>)}</ul>
        </div>
      )}
      <CommandText command={command} />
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
          <button key={reportedLoss} ref={start} type="button" class={action.isDangerous || hasLosses ? "danger" : "primary"} disabled={state.isRunning} onClick={execute}>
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
