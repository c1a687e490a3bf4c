// Numbers and times as people read them.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const count = (value: number) => whole.format(value);

/** At most three digits, such as 0.25 or 1,230. */
export const rounded = (value: number) => (Math.abs(value) >= 100 ? whole.format(value) : short.format(value));

export function bytes(value: number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(units.length - 1, Math.max(0, Math.floor(Math.log2(Math.max(1, value)) / 10)));
  return `${short.format(value / 2 ** (10 * power))} ${units[power]}`;
}

const list = new Intl.ListFormat("en-GB");

/** Names as in a sentence: "n1, n2 and n3". */
export const listed = (names: string[]) => list.format(names);

/** Shortens a text to `max` characters. */
export const cut = (text: string, max: number) => (text.length > max ? `${text.slice(0, max - 1).toWellFormed()}…` : text);

export const percent = (share: number) => (share > 0 && share < 0.001 ? "under 0.1 %" : `${(share * 100).toFixed(share < 0.1 ? 1 : 0)} %`);

export const seconds = (value: number) => (value < 1 ? `${rounded(value * 1_000)} ms` : `${rounded(value)} s`);

/** A duration in its largest unit, such as "3 days". */
export function span(ms: number) {
  const [days, hours, minutes] = [ms / 86_400_000, ms / 3_600_000, ms / 60_000];
  const [value, unit] = days >= 2 ? [days, "day"] : hours >= 2 ? [hours, "hour"] : minutes >= 2 ? [minutes, "minute"] : [ms / 1_000, "second"];
  const rounded = Math.round(value);
  return `${rounded} ${unit}${rounded === 1 ? "" : "s"}`;
}

/** A time as the commands print it, and as `--at` and `--until` read it: "2027-01-02 05:02:52 UTC". */
export function when(ms: number) {
  const date = new Date(ms);
  return Number.isNaN(date.getTime()) ? String(ms) : date.toISOString().replace("T", " ").replace(/\.\d+Z$/, " UTC");
}

/** A time with microseconds, from which `--at` and `--until` select exactly one state: "2027-01-02T05:02:52.648835Z". */
export const exactTime = (us: number) => when(Math.floor(us / 1_000)).replace(" ", "T").replace(" UTC", `.${String(us % 1_000_000).padStart(6, "0")}Z`);
