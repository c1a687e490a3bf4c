// Finds time zones, and their names for people, such as "EST".

import { icu, remembering } from "./icu.js";

/** @import { Symbols } from "./symbols.js" */

/**
 * @typedef {object} Zone
 * @property {string} id The `timeZone` of `resolvedOptions()`. An alias stays as it is.
 * @property {number | undefined} offsetSeconds The offset of a zone such as "+05:30".
 */

/** The standard refuses these names from Java, but Node.js accepts them, and services may have stored them. */
const ABBREVIATIONS = `ACT=Australia/Darwin AET=Australia/Sydney AGT=America/Buenos_Aires ART=Africa/Cairo
  AST=America/Anchorage BET=America/Sao_Paulo BST=Asia/Dhaka CAT=Africa/Maputo CNT=America/St_Johns CST=America/Chicago
  CTT=Asia/Shanghai EAT=Africa/Nairobi ECT=Europe/Paris IET=America/Indianapolis IST=Asia/Kolkata JST=Asia/Tokyo
  MIT=Pacific/Apia NET=Asia/Yerevan NST=Pacific/Auckland PLT=Asia/Karachi PNT=America/Phoenix PRT=America/Puerto_Rico
  PST=America/Los_Angeles SST=Pacific/Guadalcanal VST=Asia/Saigon`;

/** Aliases of GMT that browsers call UTC. */
const LIKE_UTC = ["GMT", "Etc/GMT", "GMT0", "GMT+0", "GMT-0"];
/** ICU4X lacks the short name "GMT" for the winter of these zones. */
const BRITISH_ISLES = /^(gblon|iedub|gggci|imdgs|jesth)$/;

export const zoneIds = () => [...icu.zones().filter((id) => id !== "Etc/UTC" && id !== "Etc/GMT"), "UTC"].sort();

/** @type {(name: string) => Zone} */
export const findZone = remembering((name) => {
  const [, sign, hours, minutes = "00"] = /^([-+])([01]\d|2[0-3])(?::?([0-5]\d))?$/.exec(name) ?? [];
  if (sign) {
    const offsetSeconds = Number(sign + hours) * 3600 + Number(sign + minutes) * 60;
    return { id: `${offsetSeconds < 0 ? "-" : "+"}${hours}:${minutes}`, offsetSeconds };
  }
  const expand = () => (/^\w{3}$/.test(name) && RegExp(`${name}=(\\S+)`, "i").exec(ABBREVIATIONS)?.[1]) || "";
  const id = icu.findZone(name) ?? icu.findZone(expand());
  if (!id) throw new RangeError(`Invalid time zone specified: ${name}`);
  return { id, offsetSeconds: undefined };
});

/** @type {(number: number) => string} */
const twoDigits = (number) => `${Math.floor(number) % 60}`.padStart(2, "0");

/**
 * Returns the text of a field such as `zzzz`. That is the offset if the locale has no name for the zone at this time.
 * @type {(zone: Zone, ms: number, offsetSeconds: number, field: string, symbols: Symbols) => string}
 */
export function zoneName(zone, ms, offsetSeconds, field, { source, minus, plus, localize }) {
  const isLong = field.length === 4;
  const keys = field[0] === "O" ? [] : icu.zoneKeys(LIKE_UTC.includes(zone.id) ? "UTC" : zone.id, ms, offsetSeconds);
  if (offsetSeconds === 0 && BRITISH_ISLES.test(keys[0])) keys.push(...icu.zoneKeys("GMT", ms, 0));
  for (const key of keys) {
    const name = icu.text(source, isLong ? "longZones" : "zones", key);
    if (name) return name;
  }
  const [template, separator] = icu.text(source, "zones", "offset").split("|");
  const seconds = Math.abs(offsetSeconds);
  let text = isLong ? twoDigits(seconds / 3600) : `${Math.floor(seconds / 3600)}`;
  if (isLong || seconds % 3600) text += separator + twoDigits(seconds / 60);
  if (seconds % 60) text += separator + twoDigits(seconds);
  return template.replace("#", (offsetSeconds < 0 ? minus : plus) + localize(text));
}
