import { useState } from "preact/hooks";

import { ask, change, type Command, type RunOptions, upload } from "../api";
import { describeModule } from "../cluster/status";
import { ActionStatus, useAction } from "../view/action";
import { propose } from "../view/command";
import { LIVE, LoadStatus, useOutput } from "../view/load";
import { bytes, count, seconds } from "../view/units";

interface Module {
  sha256: string;
  bytes: number;
  module: string;
  active: boolean;
  previous: boolean;
  nodes: { node_id: string; state: string }[];
}

/** The result of `module diff`. */
interface Comparison {
  new: { traps: number };
  from_log_index: number;
  to_log_index: number;
  differing: number;
  state: { equal: boolean };
  /** The values that differ at the end. Null if the states can't be read. */
  state_differences: { total: number; first: { path: string }[] } | null;
  /** How long the new module took to take over the state, in microseconds. */
  swap_us: number | null;
}

/** The result of `module activate --dry-run`, and of the same for `rollback`. */
interface Rehearsal {
  active: { module_sha256: string };
  new: { module: string };
  /** Whether the new module converts the state, so that it may have moved what seems lost. */
  migrates: boolean;
  losses: { text: string }[];
}

export function Modules() {
  const load = useOutput<{ modules: Module[] }>(["module", "list"], LIVE);
  const action = useAction();
  const [step, setStep] = useState("");

  /** Finds out what `command` would lose, and how the module `hash` behaves. Then asks whether to run `command`. */
  const rehearse = async (verb: string, command: Command, hash: string, options: RunOptions) => {
    setStep("Trying it on a copy of the state…");
    const { active, new: next, migrates, losses } = await ask<Rehearsal>([...command, "--dry-run"], options);
    setStep("Comparing it with the active module, on the log of the last requests…");
    const comparison = await compare(hash, options);
    const kept =
      losses.length === 0
        ? "The module takes over the whole state as it is now."
        : `The module doesn't keep the whole state${migrates ? ", unless its conversion moves this data elsewhere" : ""}. The state from before is saved to a file on the console's computer.`;
    // The check holds only as long as nobody else replaces the module.
    const checked: Command = [...command, "--expected", active.module_sha256.slice(0, 12)];
    propose<{ saved_state?: string | null }>({
      title: `${verb} ${describeModule(next.module)}`,
      command: checked,
      acceptingLosses: [...checked, "--yes"],
      text: `${kept} ${comparison}`,
      losses: losses.map(({ text }) => text),
      describeResult: ({ saved_state: file }) => (file ? `Done. The state from before is in ${file}.` : undefined),
    });
  };
  const activate = (hash: string, options: RunOptions) => rehearse("Activate", ["module", "activate", hash], hash, options);
  const take = (input: HTMLInputElement) => {
    const file = input.files?.[0];
    if (!file) return;
    void action.start(async (options) => {
      setStep(`Uploading ${file.name}…`);
      // Without the reset, choosing the same file again would cause no event.
      const name = await upload(file, options.signal).finally(() => (input.value = ""));
      const { sha256 } = await change<{ sha256: string }>(["module", "upload", name], options);
      await activate(sha256.slice(0, 12), options);
    });
  };
  return (
    <section aria-label="Modules" class="panel">
      <h2>Modules</h2>
      <div class="loaded">
        <LoadStatus load={load} />
        <ul class="list">
          {load.value?.modules.map((module) => {
            const hash = module.sha256.slice(0, 12);
            const ready = module.nodes.filter(({ state }) => state === "ready").length;
            return (
              <li key={hash}>
                <span class="grows">
                  <strong>{describeModule(module.module)}</strong> {module.active && <span class="tag">active</span>}
                  <small>
                    {" "}
                    {hash}, {bytes(module.bytes)}, ready on {ready} of {module.nodes.length} nodes
                  </small>
                </span>
                {!module.active && !module.previous && (
                  <button type="button" disabled={action.isRunning} onClick={() => action.start((options) => activate(hash, options))}>
                    Activate…
                  </button>
                )}
                {module.previous && (
                  <button type="button" disabled={action.isRunning} onClick={() => action.start((options) => rehearse("Roll back to", ["module", "rollback"], hash, options))}>
                    Roll back…
                  </button>
                )}
                {!module.active && !module.previous && (
                  <button type="button" onClick={() => proposeRemoval(hash)}>
                    Delete…
                  </button>
                )}
              </li>
            );
          })}
        </ul>
      </div>
      <ActionStatus action={action} running={step} />
      <label class="upload">
        Another module (.wasm)
        <input type="file" accept=".wasm" disabled={action.isRunning} onChange={({ currentTarget }) => take(currentTarget)} />
      </label>
    </section>
  );
}

const proposeRemoval = (hash: string) =>
  propose<{ nodes: { node_id: string; result: string }[] }>({
    title: `Delete ${hash}`,
    command: ["module", "remove", hash],
    text: "Deletes the module from all nodes.",
    isDangerous: true,
    describeResult: ({ nodes }) => `Done. ${nodes.map(({ node_id, result }) => `${node_id}: ${result}`).join("; ")}.`,
  });

/** Describes how a stored module differs from the active one. A failure is only reported, so that it blocks no rollback. */
async function compare(hash: string, options: RunOptions) {
  const file = `${hash}-${Date.now()}.wasm`;
  try {
    await ask(["module", "download", hash, file], options);
    return describe(await ask<Comparison>(["module", "diff", file], options));
  } catch (error) {
    return `The comparison with the active module has failed: ${(error as Error).message}`;
  }
}

function describe({ from_log_index, to_log_index, differing, state, state_differences: values, swap_us, new: next }: Comparison) {
  const run = `Both modules have executed the log from entry ${count(from_log_index)} to ${count(to_log_index)}. `;
  const results = differing === 0 ? "All results were equal. " : `${count(differing)} results differed${next.traps ? `, and the new module trapped ${next.traps} times` : ""}. `;
  const some = values?.first.slice(0, 3).map(({ path }) => path).join(", ");
  const end = state.equal ? "" : values && some ? `Afterwards ${count(values.total)} values of the state differed: ${some}${values.total > 3 ? "…" : ""}. ` : "Afterwards their states differed. ";
  return `${run}${results}${end}Requests will wait for about ${seconds((swap_us ?? 0) / 1e6)}.`;
}
