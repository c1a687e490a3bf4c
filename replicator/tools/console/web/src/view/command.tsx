// A dialog that shows a command before it changes the cluster, and then its result.

import { signal } from "@preact/signals";
import { useEffect, useRef, useState } from "preact/hooks";

import { change, type Command, UnknownOutcome } from "../api";
import { ActionStatus, useAction } from "./action";
import { Dialog } from "./dialog";
import { Tree } from "./tree";

/** A change that the operator is asked to confirm. `T` is the output of its command. */
export interface Proposal<T = unknown> {
  title: string;
  command: Command;
  /** What the command does. */
  text: string;
  /** The data that the command destroys. */
  losses?: string[];
  /** The command with `--yes`. It runs only after the dialog has shown the losses: those above, or those of an error. */
  acceptingLosses?: Command;
  isDangerous?: boolean;
  /** Says what the command has done, in place of "Done." */
  describeResult?(result: T): string | undefined;
  /** Is called after the command has succeeded. */
  done?(result: T): void;
}

/** Matches the error of a command that would lose data and lacks `--yes`, and captures the loss. */
const UNCONFIRMED = /([^]*)\nThere is no terminal at which to ask/;

/** The open dialog's proposal is the first. Another one may arrive from a rehearsal that ends meanwhile. */
const proposals = signal<{ id: string; proposal: Proposal }[]>([]);

/** Shows what a change does, and its command. Runs the command if the operator wants it. */
export function propose<T>(proposal: Proposal<T>) {
  proposals.value = [...proposals.value, { id: crypto.randomUUID(), proposal }];
}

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

export const CommandDialog = () =>
  proposals.value.slice(0, 1).map(({ id, proposal }) => (
    <Confirmation key={id} proposal={proposal} close={() => (proposals.value = proposals.value.filter((other) => other.id !== id))} />
  ));

function Confirmation({ proposal, close }: { proposal: Proposal; close: () => void }) {
  const action = useAction();
  const { isRunning, done, error } = action;
  const [acceptedLoss, acceptLoss] = useState<string>();
  const reportedLoss = proposal.acceptingLosses && UNCONFIRMED.exec(error?.message ?? "")?.[1];
  const loss = reportedLoss ?? acceptedLoss;
  const losses = loss ? [loss] : (proposal.losses ?? []);
  const hasLosses = losses.length > 0;
  const command = (hasLosses && proposal.acceptingLosses) || proposal.command;
  // After an unknown outcome, a second run could make the change twice.
  const isOver = done !== undefined || error instanceof UnknownOutcome;
  const runButton = useRef<HTMLButtonElement>(null);
  // Enter must not destroy anything by accident.
  useEffect(() => void (proposal.isDangerous || hasLosses || runButton.current?.focus()), []);
  const execute = () =>
    action.start(async (options) => {
      acceptLoss(loss);
      const result = await change(command, options);
      proposal.done?.(result);
      return result;
    });
  return (
    <Dialog title={proposal.title} close={isRunning ? undefined : close}>
      {!done && <p>{proposal.text}</p>}
      {hasLosses && !isOver && (
        <div class="error losses" role="alert">
          <b>This data would be lost:</b>
          <ul>{losses.map((loss) => <li key={loss}>{loss}</li>)}</ul>
        </div>
      )}
      <CommandText command={command} />
      {!reportedLoss && <ActionStatus action={action} />}
      {done && (
        <>
          <p class="success" role="status">
            {proposal.describeResult?.(done.value) ?? "Done."}
          </p>
          {done.value !== undefined && <Tree name="result" value={done.value} />}
        </>
      )}
      <div class="row">
        {!isOver && (
          <button key={loss} ref={runButton} type="button" class={proposal.isDangerous || hasLosses ? "danger" : "primary"} disabled={isRunning} onClick={execute}>
            {hasLosses ? "Run, and lose it" : "Run"}
          </button>
        )}
        <button type="button" onClick={isRunning ? action.stop : close}>
          {isRunning ? "Stop waiting" : isOver || (error && !reportedLoss) ? "Close" : "Cancel"}
        </button>
      </div>
    </Dialog>
  );
}
