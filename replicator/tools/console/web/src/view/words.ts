// JSON values on one line, without the punctuation that people don't need.

import { when } from "./units";

/** Numbers that count from 1970 in the unit of their name are times if they fall between 2001 and 2100. */
const [TIME_MIN_MS, TIME_MAX_MS] = [1e12, 4.1e12];
const UNITS_PER_MS: Record<string, number> = { us: 1_000, ms: 1 };

/** Describes a value. `name` is that of its field, which tells whether a number is a time. */
export function inWords(value: unknown, name = "", isNested = false): string {
  if (value === null || value === undefined) return isNested ? "none" : "";
  if (typeof value === "string") return isNested ? `“${value}”` : value;
  if (typeof value === "number") {
    const ms = value / (UNITS_PER_MS[name.match(/_(us|ms)$/)?.[1] ?? ""] ?? NaN);
    return ms >= TIME_MIN_MS && ms <= TIME_MAX_MS ? when(ms) : String(value);
  }
  if (typeof value !== "object") return String(value);
  const parts = Array.isArray(value)
    ? value.map((item) => inWords(item, "", true))
    : Object.entries(value).flatMap(([key, field]) => (field === null ? [] : [`${key}: ${inWords(field, key, true)}`]));
  const [open, close] = Array.isArray(value) ? "[]" : "{}";
  return isNested || (Array.isArray(value) && parts.length === 0) ? `${open}${parts.join(", ")}${close}` : parts.join(", ");
}
