// Statements for `replicator sql`, and the values in its results.

export type Cell = null | number | bigint | string | { blob: string } | { real: string };

/** What `replicator sql` prints. */
export interface Rows {
  columns: string[];
  rows: Cell[][];
  changes: number;
  /** Whether there are more rows than the limit. */
  is_cut: boolean;
}

/** The name is always quoted, because it may be a keyword. */
export const selectAll = (table: string) => `select * from "${table.replaceAll('"', '""')}"`;

export function textOfCell(value: Cell) {
  if (value === null || typeof value !== "object") return String(value);
  return "blob" in value ? `x'${value.blob}'` : value.real;
}
