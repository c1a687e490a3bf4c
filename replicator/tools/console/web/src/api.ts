// Calls of the program that serves this page. It runs commands of `replicator` with the operator's certificate.

import { signal } from "@preact/signals";

/** The words after `replicator`, such as `["member", "remove", "n1"]`. */
export type Command = readonly string[];

/** The exit code for wrong arguments, with which another attempt would fail too. */
export const USAGE = 2;

/** A command has certainly failed. */
export class CommandError extends Error {
  constructor(
    message: string,
    /** {@link USAGE} also if the console has rejected the request. */
    readonly exitCode: number,
  ) {
    super(message);
  }
}

/** No response says how a command has ended: the console's or a node's response was lost. */
class NoResponse extends Error {}

/** A change may or may not have been made. */
export class UnknownOutcome extends Error {}

/** Counts the page's attempts to change the cluster. Whatever is loaded is loaded again after each. */
export const revision = signal(0);

/** A line of the response to `api/run`. */
interface Line {
  output?: unknown;
  error?: { message: string; outcome_unknown?: boolean } | null;
  note?: { message: string };
  /** Null if a signal has ended the command. */
  exit_code?: number | null;
}

export interface RunOptions {
  /** Ends the command early. */
  signal?: AbortSignal;
  note?: (text: string) => void;
  /** Is called when the console has started the command. */
  started?: () => void;
  /** The console runs a command with this id only once. */
  id?: string;
}

/** Runs a command, and yields each JSON document that it prints. Throws unless its exit code is 0, whatever it has printed. */
export async function* run(command: Command, { signal, note, started, id }: RunOptions = {}): AsyncGenerator<unknown> {
  const response = await send("api/run", { method: "POST", body: JSON.stringify({ command, id }), signal });
  started?.();
  let end: Line = {};
  for await (const text of linesOf(response)) {
    const line = parse(text) as Line;
    if (line.note) note?.(line.note.message);
    else if ("output" in line) yield line.output;
    else end = { ...end, ...line };
  }
  checkSuccess(end);
}

function checkSuccess({ error, exit_code: code }: Line) {
  if (code === 0) return;
  // A command that ends without an error of its own has crashed, or was killed, at an unknown point.
  if (!error || !code) throw new NoResponse("The command has ended without a result.");
  throw error.outcome_unknown ? new NoResponse(error.message) : new CommandError(error.message, code);
}

/** Runs a command that only reads, and returns the JSON document that it prints. */
export async function ask<T>(command: Command, options?: RunOptions): Promise<T> {
  let result: unknown;
  for await (const output of run(command, options)) result = output;
  return result as T;
}

/** Runs a command that changes the cluster, at most once. Throws a {@link CommandError} or an {@link UnknownOutcome}. */
export async function change<T>(command: Command, options?: RunOptions): Promise<T> {
  // Leaving the page would end the command, and nobody would learn its outcome.
  const warn = (event: Event) => event.preventDefault();
  addEventListener("beforeunload", warn);
  try {
    return await ask<T>(command, { ...options, id: crypto.randomUUID() });
  } catch (error) {
    throw asErrorOfChange(options?.signal?.aborted ? new NoResponse("You have stopped waiting for it.") : (error as Error));
  } finally {
    removeEventListener("beforeunload", warn);
    revision.value += 1;
  }
}

const asErrorOfChange = (error: Error) => (error instanceof CommandError ? error : new UnknownOutcome(error.message));

/** Sends a request to another part of the console's interface, and returns the response. */
export const post = async <T>(path: string, request: unknown, signal?: AbortSignal) =>
  parse(await (await send(path, { method: "POST", body: JSON.stringify(request), signal })).text()) as T;

/** Runs `replicator export` into a folder from which the console serves rows, and returns the command's output. */
export async function exportState<T>(logIndex: string | null, signal: AbortSignal) {
  const result = await post<Line>("api/state", { log_index: logIndex }, signal);
  checkSuccess(result);
  return result.output as T;
}

/** Stores a file in the console's folder. Returns the name by which commands find it there. */
export async function upload(file: File, signal?: AbortSignal) {
  const name = file.name.replace(/[^A-Za-z0-9._-]+/g, "-").replace(/^[^A-Za-z0-9]+/, "");
  await send(fileUrl(name), { method: "PUT", body: file, signal });
  return name;
}

/** Makes the browser download a file that a command has written to the console's folder. */
export const download = (name: string, saveAs = name) => Object.assign(document.createElement("a"), { href: fileUrl(name), download: saveAs }).click();

const fileUrl = (name: string) => `api/files/${encodeURIComponent(name)}`;

/** What is broken on purpose in a `replicator demo`, by the name of the node. */
export interface Faults {
  nodes: Record<string, NodeFaults>;
  /** Requests per second that the demo sends. */
  load: number | null;
  /** Whether nodes can be disconnected, delayed and given a wrong clock. */
  has_proxies: boolean;
}

export interface NodeFaults {
  is_dead: boolean;
  is_frozen: boolean;
  is_disconnected: boolean;
  delay_ms: number;
  clock_ahead_s: number;
}

export type FaultChange =
  | { load: number }
  | ({ node: string } & Partial<{ kill: boolean; freeze: boolean; disconnect: boolean; delay_ms: number; clock_ahead_s: number }>);

/** Returns the faults of the demo. Null if the cluster isn't a demo. */
export const loadFaults = async () => (JSON.parse(await (await send("api/console")).text()) as { faults: Faults | null }).faults;

export const changeFaults = (fault: FaultChange) => post<Faults>("api/faults", fault).catch((error: Error) => Promise.reject(asErrorOfChange(error)));

export const NO_CONSOLE = "The console doesn't respond. Has `replicator console` ended?";
const noConsole = () => Promise.reject(new NoResponse(NO_CONSOLE));
/** The status of a request that the browser has sent again, although its command has been started. */
const GONE = 410;

async function send(path: string, init?: RequestInit) {
  const response = await fetch(path, init).catch(noConsole);
  if (response.ok) return response;
  const { error }: Line = await response.json().catch(() => ({}));
  if (error && response.status !== GONE) throw new CommandError(error.message, USAGE);
  throw new NoResponse(error?.message ?? `The console responds with status ${response.status}. If it was started again, open its new address.`);
}

async function* linesOf(response: Response) {
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ; ) {
    const { value, done } = await reader.read().catch(noConsole);
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop()!;
    yield* lines.filter(Boolean);
  }
}

/** Parses JSON. Integers above 2^53 become a BigInt, so that all their digits are shown. */
export const parse = (text: string): unknown =>
  JSON.parse(text, ((_: string, value: unknown, context?: { source?: string }) =>
    typeof value === "number" && Number.isInteger(value) && !Number.isSafeInteger(value) && context?.source?.match(/^-?\d+$/)
      ? BigInt(context.source)
      : value) as (key: string, value: unknown) => unknown);
