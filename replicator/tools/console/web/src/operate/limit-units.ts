// What each limit of `replicator limits` means, and the units in which people read and enter it.

/** Names of units, each with its size in the unit of the command line, from the smallest to the largest. */
export type Units = [name: string, size: number][];

const BYTES: Units = [["bytes", 1], ["KiB", 2 ** 10], ["MiB", 2 ** 20], ["GiB", 2 ** 30]];
/** The command line counts memory in pages of 64 KiB. */
const PAGES: Units = [["KiB", 1 / 64], ["MiB", 2 ** 4], ["GiB", 2 ** 14]];
const TIME: Units = [["ms", 1], ["seconds", 1_000], ["minutes", 60_000], ["hours", 3_600_000], ["days", 86_400_000]];
const FUEL: Units = [["units", 1], ["million", 1e6], ["billion", 1e9]];

const TEXTS: Record<string, [label: string, meaning: string, unit?: string]> = {
  memory_pages: ["Memory of the module", "Holds the whole state. Each node needs at least twice as much."],
  apply_fuel: ["Fuel for a request", "Ends a request that computes for too long. One instruction uses about one unit."],
  query_fuel: ["Fuel for a query", "Ends a query that computes for too long."],
  request_bytes: ["Size of a request", "Larger requests are rejected. A change pauses the service like an activation."],
  output_bytes: ["Output of a call", "The response, events and log lines of one call together."],
  sessions: ["Open sessions", "Each client that writes has one.", "sessions"],
  session_window: ["Responses kept per session", "How many requests a client can send before it acknowledges their responses.", "responses"],
  kept_reply_bytes: ["Responses kept for all sessions", "A repeated request gets its first response from here."],
  session_ttl_ms: ["Life of an idle session", "Applies unless the client asks for another time."],
  session_ttl_max_ms: ["Longest life of an idle session", "The most that a client can ask for."],
  tick_ms: ["Tick of the session clock", "Sessions expire with about this precision."],
  retained_push_bytes: ["Recent events", "Kept for subscribers that reconnect. The oldest are dropped."],
  snapshot_fuel: ["Fuel to hand the state over", "For the old module at an activation, besides an allowance that grows with the state."],
  restore_fuel: ["Fuel to take the state over", "For the new module at an activation, besides an allowance that grows with the state."],
  chunk_bytes: ["Piece of a handed-over state", "How much passes between two modules at once."],
};

/** A limit of a later release has no explanation here, but its name tells its unit. */
export function describeLimit(name: string): { label: string; meaning: string; units: Units } {
  const [label, meaning, unit = ""] = TEXTS[name] ?? [name.replaceAll("_", " "), ""];
  const units = { bytes: BYTES, pages: PAGES, ms: TIME, fuel: FUEL }[name.split("_").at(-1)!] ?? [[unit, 1]];
  return { label, meaning, units };
}

/** Returns the largest unit in which the value has no fraction, so that it is shown exactly. */
export const unitFor = (value: number, units: Units) => units.findLast(([, size]) => value >= size && Number.isInteger(value / size)) ?? units[0]!;

/** Converts an entered amount to the unit of the command line. Undefined unless it is a positive number. */
export function parseAmount(text: string, size: number) {
  // "1,000" means a thousand in some languages, and one in others.
  if (!/^\d+(\.\d+|,\d{1,2})?$/.test(text.trim())) return undefined;
  const value = Math.ceil(Number((Number(text.replace(",", ".")) * size).toPrecision(15)));
  return value > 0 && Number.isSafeInteger(value) ? value : undefined;
}
