// Puts the stores of continuous backups into words.

import { span, when } from "../view/units";
import type { Advice } from "./advice";
import type { BackupStore } from "./status";

/** Says how old the backup in a store is, and which times it holds. */
export function describeBackup({ age_ms: ageMs, first_time_us: firstUs, last_time_us: lastUs, gaps }: BackupStore): string {
  const age = ageMs === null ? "not complete yet" : `${span(ageMs)} old`;
  if (firstUs === null || lastUs === null) return age;
  return `${age}, from ${when(firstUs / 1_000)} to ${when(lastUs / 1_000)}${gaps === 0 ? "" : gaps === 1 ? ", with a gap" : `, with ${gaps} gaps`}`;
}

/** Returns an alarm for each store that has faults. */
export const adviseOnBackups = (stores: BackupStore[]): Advice[] =>
  stores
    .filter(({ faults }) => faults.length > 0)
    .map(({ name, faults }) => ({ title: name ? `Backup: ${name}` : "Backup", text: "", reports: faults.map(({ message }) => message), isAlarm: true }));
