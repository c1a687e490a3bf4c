// Formats times in the browser's language and time zone.

import { signal } from "@preact/signals";

const time = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const weekday = new Intl.DateTimeFormat(undefined, { weekday: "short" });
const day = new Intl.DateTimeFormat(undefined, { day: "numeric", month: "short" });
const dayOfYear = new Intl.DateTimeFormat(undefined, { day: "numeric", month: "short", year: "numeric" });
const longDay = new Intl.DateTimeFormat(undefined, { weekday: "long", day: "numeric", month: "long" });
const longDayOfYear = new Intl.DateTimeFormat(undefined, { dateStyle: "long" });
const full = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "medium" });

const DAY_MS = 86_400_000;

/** Converts a time of the cluster, in microseconds since 1970. */
export const dateOf = (us: bigint) => new Date(Number(us / 1_000n));

const midnight = (of: Date) => new Date(of.getFullYear(), of.getMonth(), of.getDate()).getTime();

/** The beginning of the current day. It is polled, because a timer for midnight would stand still while a device sleeps. */
export const today = signal(midnight(new Date()));
setInterval(() => (today.value = midnight(new Date())), 1_000);

/** Returns the number of calendar days between a date and today. */
const daysAgo = (date: Date) => Math.round((today.value - midnight(date)) / DAY_MS);

const isThisYear = (date: Date) => date.getFullYear() === new Date(today.value).getFullYear();

export const timeText = (date: Date) => time.format(date);
export const fullText = (date: Date) => full.format(date);

/** Formats a time briefly: the time if it is today, the weekday if it is within the last week, or else the date. */
export function shortText(date: Date) {
  const days = daysAgo(date);
  if (days <= 0) return time.format(date);
  if (days < 7) return weekday.format(date);
  return (isThisYear(date) ? day : dayOfYear).format(date);
}

/** Returns "Today", "Yesterday" or the date. */
export function dayText(date: Date) {
  const days = daysAgo(date);
  if (days <= 1) return days === 1 ? "Yesterday" : "Today";
  return (isThisYear(date) ? longDay : longDayOfYear).format(date);
}

export const isSameDay = (a: Date, b: Date) => a.toDateString() === b.toDateString();
