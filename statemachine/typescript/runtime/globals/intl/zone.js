// Finds time zones, and their names for people, such as "EST". Their offsets come from the rules of `cx.at`.
//
// `ZONES` has a line such as `1970 3600=12 7200=13` for each zone: the year since which its names are known, and for
// each offset in seconds a position in `NAMES`. An entry of `NAMES` has the short and the long name in each locale.
// A name is empty if the locale writes the offset instead, and `=` if it is that of the first locale.

import { ALIASES, NAMES, ZONES } from "./generated/zones.js";
import { unsupported } from "./locale.js";

/** @import { LocaleTable } from "./locale.js" */

/** Node.js has no names for later times. */
const NAMES_END_MS = Date.UTC(9999, 11, 31, 23, 59);

/** The name that Node.js prefers for a zone, by all of its names in lower case. */
const PREFERRED = new Map(Object.entries(ALIASES));
for (const zone in ZONES) PREFERRED.set(zone.toLowerCase(), zone);

export const zoneNames = () => Object.keys(ZONES).filter((zone) => zone.includes("/") && !zone.startsWith("Etc/"));

/** @type {(name: string) => string} */
export function findZone(name) {
  const zone = Object.hasOwn(ZONES, name) ? name : PREFERRED.get(name.toLowerCase());
  if (!zone) throw new RangeError(`Invalid time zone specified: ${name}`);
  return zone;
}

/** @type {(zone: string, ms: number, offsetSeconds: number, width: string, table: LocaleTable) => string} */
export function nameOf(zone, ms, offsetSeconds, width, table) {
  const isLong = width.startsWith("long");
  if (width.endsWith("Offset")) return offsetText(offsetSeconds, isLong, table);
  const line = ZONES[zone];
  const [, position] = line.split(` ${offsetSeconds}=`);
  const year = new Date(ms).getUTCFullYear();
  if (!position || (zone !== "UTC" && (year < parseInt(line) || ms >= NAMES_END_MS))) {
    unsupported(`the name of ${zone} in ${year}`, 'Use timeZoneName: "shortOffset" or "longOffset"');
  }
  const names = NAMES[parseInt(position)].split("|");
  const name = names[2 * table.column + Number(isLong)];
  return (name === "=" ? names[Number(isLong)] : name) || offsetText(offsetSeconds, isLong, table);
}

/** @type {(number: number) => string} */
const twoDigits = (number) => (number < 10 ? `0${number}` : `${number}`);

/** @type {(offsetSeconds: number, isLong: boolean, table: LocaleTable) => string} */
function offsetText(offsetSeconds, isLong, table) {
  const seconds = Math.abs(offsetSeconds);
  const hours = Math.floor(seconds / 3600);
  let text = `GMT${offsetSeconds < 0 ? table.symbols.minus : "+"}${isLong ? twoDigits(hours) : hours}`;
  if (isLong || seconds % 3600) text += `:${twoDigits(Math.floor(seconds / 60) % 60)}`;
  return seconds % 60 ? `${text}:${twoDigits(seconds % 60)}` : text;
}
