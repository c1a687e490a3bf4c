// The rate of writes, for the chart and for the comparison with a demo's load.

import type { Faults } from "../api";
import { count, listed } from "../view/units";
import { type Agreement, takesWrites } from "./agreement";

/** Log entries that became committed per second, in the period that ended at `time`. */
export interface Rate {
  time: number;
  perSecond: number;
}

/** For how long the rate must differ from the load until the page explains why. */
const COMPARED_MS = 4_000;

/** The average rate of the last `ms`. */
export function averageRate(rates: Rate[], ms = 2_000) {
  const recent = rates.filter(({ time }) => rates.at(-1)!.time - time < ms);
  return recent.reduce((sum, { perSecond }) => sum + perSecond, 0) / Math.max(1, recent.length);
}

/** The top of the chart: a round number that no rate exceeds. */
export function scaleOf(rates: Rate[]) {
  const most = Math.max(10, ...rates.map(({ perSecond }) => perSecond));
  const power = 10 ** Math.floor(Math.log10(most));
  return [1, 1.5, 2, 3, 5, 7.5, 10].find((step) => step * power >= most)! * power;
}

/** Explains why the chart doesn't show the load that a demo has had since `loadSince`. Empty if it does. */
export function explainRate(rates: Rate[], now: Agreement, { load, nodes }: Faults, loadSince: number) {
  if (load === null) return "";
  if (!takesWrites(now)) return load > 0 ? "The load's requests wait until the service takes writes again." : "";
  if (now.time - Math.max(loadSince, now.since) < COMPARED_MS + 1_000) return "";
  const rate = averageRate(rates, COMPARED_MS);
  if (Math.abs(rate - load) <= Math.max(2, load * 0.15)) return "";
  if (rate > load) return "The chart also counts the writes of other clients, and the entries that keep their sessions.";
  const slowed = Object.keys(nodes).filter((name) => nodes[name]!.delay_ms > 0);
  const cause = slowed.length > 0 ? `the messages of ${listed(slowed)} are delayed` : "all nodes share this computer's cores and disk";
  return `Only ${count(rate)} requests a second get through: each of the demo's clients waits for its response, and ${cause}.`;
}
