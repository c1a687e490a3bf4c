import { useState } from "preact/hooks";

import { ask, type Command, upload } from "../api";
import { describeModule } from "../cluster/status";
import { useAnswer } from "../view/answer";
import { propose } from "../view/command";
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
  state: { equal: boolean; refused?: string };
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
  const { value, error, reload } = useAnswer<{ modules: Module[] }>(["module", "list"]);
  const [status, setStatus] = useState("");
  const [failure, setFailure] = useState("");

  /** Finds out what `command` would lose, and then asks whether to run it. `compare` tells more about the new module. */
  const replace = async (verb: string, command: Command, compare?: () => Promise<string>) => {
    setFailure("");
    try {
      setStatus("Trying it on a copy of the state…");
      const { active, new: next, migrates, losses } = await ask<Rehearsal>([...command, "--dry-run"]);
      setStatus("Comparing it with the active module, on the log of the last requests…");
      const kept =
        losses.length === 0
          ? "The module takes over the whole state as it is now."
          : `The module doesn't keep the whole state${migrates ? ", unless its conversion moves this data elsewhere" : ""}. The state from before is saved to a file on the console's computer.`;
      // The check holds only as long as nobody else replaces the module.
      const checked: Command = [...command, "--expected", active.module_sha256.slice(0, 12)];
      propose({
        title: `${verb} ${describeModule(next.module)}`,
        command: checked,
        acceptingLosses: [...checked, "--yes"],
        text: `${kept} ${(await compare?.()) ?? ""}`,
        losses: losses.map(({ text }) => text),
        describeResult: describeSavedState,
        done: reload,
      });
    } catch (error) {
      setFailure((error as Error).message);
    }
    setStatus("");
  };
  const activate = (hash: string, file?: string) =>
    replace("Activate", ["module", "activate", hash], async () => describe(await ask<Comparison>(["module", "diff", file ?? (await download(hash))])));
  const take = async (file: File | undefined) => {
    if (!file) return;
    setFailure("");
    setStatus(`Uploading ${file.name}…`);
    try {
      const name = await upload(file);
      const { sha256 } = await ask<{ sha256: string }>(["module", "upload", name]);
      reload();
      await activate(sha256.slice(0, 12), name);
    } catch (error) {
      setFailure((error as Error).message);
      setStatus("");
    }
  };
  return (
    <section aria-label="Modules">
      <h2>Modules</h2>
      {(error || failure) && (
        <p class="error" role="alert">
          {failure || error}
        </p>
      )}
      <ul class="list">
        {value?.modules.map((module) => {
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
                <button type="button" disabled={status !== ""} onClick={() => activate(hash)}>
                  Activate…
                </button>
              )}
              {module.previous && (
                <button type="button" disabled={status !== ""} onClick={() => replace("Roll back to", ["module", "rollback"])}>
                  Roll back…
                </button>
              )}
              {!module.active && !module.previous && (
                <button type="button" onClick={() => propose({ title: `Delete ${hash}`, command: ["module", "remove", hash], text: "Deletes the module from all nodes.", isDangerous: true, done: reload })}>
                  Delete…
                </button>
              )}
            </li>
          );
        })}
      </ul>
      <label class="upload">
        Another module (.wasm)
        <input type="file" accept=".wasm" disabled={status !== ""} onChange={({ currentTarget }) => take(currentTarget.files?.[0])} />
      </label>
      {status && <p role="status">{status}</p>}
    </section>
  );
}

/** Copies an uploaded module into the console's folder, and returns the name of the file. */
async function download(hash: string) {
  const name = `${hash}-${Date.now()}.wasm`;
  await ask(["module", "download", hash, name]);
  return name;
}

function describeSavedState(result: unknown) {
  const { saved_state: file } = result as { saved_state?: string | null };
  return file ? `The state from before is in ${file}.` : "";
}

function describe({ from_log_index, to_log_index, differing, state, state_differences: values, swap_us, new: next }: Comparison) {
  if (state.refused) return `The module would be rejected: ${state.refused}`;
  const run = `Both modules have executed the log from entry ${count(from_log_index)} to ${count(to_log_index)}. `;
  const results = differing === 0 ? "All results were equal. " : `${count(differing)} results differed${next.traps ? `, and the new module trapped ${next.traps} times` : ""}. `;
  const some = values?.first.slice(0, 3).map(({ path }) => path).join(", ");
  const end = state.equal ? "" : values && some ? `Afterwards ${count(values.total)} values of the state differed: ${some}${values.total > 3 ? "…" : ""}. ` : "Afterwards their states differed. ";
  return `${run}${results}${end}Requests will wait for about ${seconds((swap_us ?? 0) / 1e6)}.`;
}
