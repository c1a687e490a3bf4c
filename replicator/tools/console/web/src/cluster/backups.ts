// Puts the stores of continuous backups into words.

import { exactTime, span } from "../view/units";
import type { Advice } from "./advice";
import type { BackupStore } from "./status";

/** Says how old the backup in a store is, when it was verified, and which times it holds. */
export function describeBackup({ age_ms: ageMs, first_time_us: firstUs, last_time_us: lastUs, gaps, verification }: BackupStore): string {
  const verified = !verification ? "" : verification.age_ms === null ? ", never verified" : `, verified ${span(verification.age_ms)} ago`;
  const age = (ageMs === null ? "not complete yet" : `${span(ageMs)} old`) + verified;
  if (firstUs === null || lastUs === null) return age;
  return `${age}, from ${exactTime(firstUs)} to ${exactTime(lastUs)}${gaps === 0 ? "" : gaps === 1 ? ", with a gap" : `, with ${gaps} gaps`}`;
}

/** Returns the distinct messages of a store's faults. */
export const problemsOf = ({ faults }: BackupStore): string[] => [...new Set(faults.map(({ message }) => message))];

/** Returns an alarm for each store that has problems. */
export const adviseOnBackups = (stores: BackupStore[]): Advice[] =>
  stores
    .map((store) => ({ title: store.name ? `Backup: ${store.name}` : "Backup", text: "", reports: problemsOf(store), isAlarm: true }))
    .filter(({ reports }) => reports.length > 0);
