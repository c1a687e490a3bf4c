// Calls of the program that serves this page. It runs commands of `replicator` with the operator's certificate.

/** The words after `replicator`, such as `["member", "remove", "n1"]`. */
export type Command = readonly string[];

/** The exit code for wrong arguments, with which another attempt would fail too. */
export const USAGE = 2;

/** Why a command has failed. */
export class CommandError extends Error {
  constructor(
    message: string,
    /** [USAGE] also if the console has refused the request. Undefined if it doesn't answer. */
    readonly exitCode?: number,
  ) {
    super(message);
  }
}

interface Line {
  output?: unknown;
  error?: { message: string };
  note?: { message: string };
  exit_code?: number;
}

export interface RunOptions {
  /** Ends the command early. */
  signal?: AbortSignal;
  note?: (text: string) => void;
}

/** Runs a command, and yields each JSON document that it prints. Throws a [CommandError] if it fails without a result. */
export async function* run(command: Command, { signal, note }: RunOptions = {}): AsyncGenerator<unknown> {
  const answer = await send("api/run", { method: "POST", body: JSON.stringify({ command }), signal });
  let [hasOutput, failure] = [false, ""];
  for await (const text of linesOf(answer)) {
    const line = parse(text) as Line;
    if (line.note) note?.(line.note.message);
    if (line.error) failure = line.error.message;
    if ("output" in line) {
      hasOutput = true;
      yield line.output;
    }
    if (line.exit_code && !hasOutput) throw new CommandError(failure || `It ended with exit code ${line.exit_code}.`, line.exit_code);
  }
}

/** Runs a command that prints one JSON document, and returns it. */
export async function ask<T>(command: Command, options?: RunOptions): Promise<T> {
  let result: unknown;
  for await (const output of run(command, options)) result = output;
  return result as T;
}

/** Sends a request to another part of the console's interface, and returns the answer. */
export const post = async <T>(path: string, request: unknown, signal?: AbortSignal) =>
  parse(await (await send(path, { method: "POST", body: JSON.stringify(request), signal })).text()) as T;

/** Stores a file in the console's folder. Returns the name by which commands find it there. */
export async function upload(file: File) {
  const name = file.name.replace(/[^A-Za-z0-9._-]+/g, "-").replace(/^[^A-Za-z0-9]+/, "");
  await send(fileUrl(name), { method: "PUT", body: file });
  return name;
}

export const fileUrl = (name: string) => `api/files/${encodeURIComponent(name)}`;

/** What is broken on purpose in a `replicator demo`, by the name of the node. */
export interface Faults {
  nodes: Record<string, NodeFaults>;
  /** Requests per second that the demo sends. */
  load: number | null;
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

export const changeFaults = (change: FaultChange) => post<Faults>("api/faults", change);

async function send(path: string, init?: RequestInit) {
  const answer = await fetch(path, init).catch((error: unknown) => {
    if (init?.signal?.aborted) throw error;
    throw new CommandError("The console doesn't respond. Has `replicator console` ended?");
  });
  if (answer.ok) return answer;
  const text = await answer.text();
  let message = text;
  try {
    message = (JSON.parse(text) as Line).error?.message ?? text;
  } catch {
    // The text is the message.
  }
  throw new CommandError(message || `The console responds with status ${answer.status}.`, USAGE);
}

async function* linesOf(answer: Response) {
  const reader = answer.body!.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ; ) {
    const { value, done } = await reader.read();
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
