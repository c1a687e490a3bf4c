// What each limit of `replicator limits` means, and how its value is written.

import { bytes } from "../view/units";

/** Units as the flags accept them, each with its size, from the largest to the smallest. */
const UNITS: Record<string, [name: string, size: number][]> = {
  bytes: [[" GiB", 2 ** 30], [" MiB", 2 ** 20], [" KiB", 2 ** 10], [" B", 1]],
  ms: [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1_000], ["ms", 1]],
};
const PAGE_BYTES = 64 << 10;

const TEXTS: Record<string, [label: string, meaning: string]> = {
  memory_pages: ["Memory of the module", "In pages of 64 KiB. Holds the whole state. Each node needs at least twice as much."],
  apply_fuel: ["Fuel for a request", "Ends a request that computes for too long. One instruction uses about one unit."],
  query_fuel: ["Fuel for a query", "Ends a query that computes for too long."],
  request_bytes: ["Size of a request", "Larger requests are rejected. A change pauses the service like an activation."],
  output_bytes: ["Output of a call", "The response, events and log lines of one call together."],
  sessions: ["Open sessions", "Each client that writes has one."],
  session_window: ["Responses kept per session", "How many requests a client can send before it acknowledges their responses."],
  kept_reply_bytes: ["Responses kept for all sessions", "A repeated request gets its first response from here."],
  session_ttl_ms: ["Life of an idle session", "Applies unless the client asks for another time."],
  session_ttl_max_ms: ["Longest life of an idle session", "The most that a client can ask for."],
  tick_ms: ["Tick of the session clock", "Sessions expire with about this precision."],
  retained_push_bytes: ["Recent events", "Kept for subscribers that reconnect. The oldest are dropped."],
  snapshot_fuel: ["Fuel to hand the state over", "For the old module at an activation, besides an allowance that grows with the state."],
  restore_fuel: ["Fuel to take the state over", "For the new module at an activation, besides an allowance that grows with the state."],
  chunk_bytes: ["Piece of a handed-over state", "How much passes between two modules at once."],
};

/** A limit of a later release has no explanation here. */
export function describeLimit(name: string) {
  const [label, meaning] = TEXTS[name] ?? [name.replaceAll("_", " "), ""];
  return { label, meaning };
}

/** Writes a limit's value exactly, in the largest unit that its flag accepts: "8 MiB", "90s" or "100000". */
export function flagValue(name: string, value: number | bigint) {
  const exact = BigInt(value);
  const [unit, size] = UNITS[name.split("_").at(-1)!]?.find(([, size]) => exact % BigInt(size) === 0n) ?? ["", 1];
  return `${exact / BigInt(size)}${unit}`;
}

/** Like {@link flagValue}, but also gives the size of memory pages. */
export const describeValue = (name: string, value: number | bigint) =>
  name === "memory_pages" ? `${value} pages (${bytes(Number(value) * PAGE_BYTES)})` : flagValue(name, value);
