// How `Date` reads and writes texts.

const read = (texts: string[]) => texts.map((text) => [text, new Date(text), Date.parse(text)]);
const joined = (...lists: string[][]) => lists.reduce((starts, ends) => starts.flatMap((a) => ends.map((b) => a + b)));

export function isoAndItsRelatives() {
  const times = ["20:00", "24:00:00", "08:05:09.5", "08:05:09.123456", "8:05", "23:59:60"];
  const offsets = ["", "Z", "+01:00", "-05:00", "-0530", "-05", " -05:00", " UTC", "+24:00"];
  return read(joined(["2026-12-27"], ["T", "t", " "], times, offsets));
}

export function days() {
  const iso = "2026 2026-12 2026-02-30 2026-01-32 2026-13-01 0001-02-03 +275760-09-13 -000001-01-01 -000000-01-01";
  const others = "2026-1-2 2026/12/27 12/27/2026 27/12/2026 1.2.2026 1/2/49 1/2/50 27-Dec-26 20261227 2026-W52-7";
  return read(joined(`${iso} ${others}`.split(" "), ["", " 10:00", "T10:00Z"]));
}

export function words() {
  const days = ["Sun, 27 Dec 2026", "December 27, 2026", "2026 sept 3", "Dec 27", "Dec 27th 2026", "12/27/2026,"];
  const times = ["", " 8:00 PM", " 12:30:00\u202fam", " 13:00 pm", " 8 pm", " 20:00:00"];
  return read(joined(days, times, ["", " GMT", " PDT", " CET", " GMT+0100 (Central (European) Time)"]));
}

export const hardlyDates = () =>
  read(["", " ", "tomorrow", "0", "13", "room 1", "1798401600000", "20:00", " 2026-12-27T20:00Z", "2026年1月2日"]);

export function texts() {
  const dates = [0, 1798401600123, -7e13, 8.64e15, NaN].map((ms) => new Date(ms));
  return dates.map((date) => read([`${date}`, date.toDateString(), date.toTimeString(), date.toUTCString()]));
}

export function invalidDateHasNoIsoText() {
  try {
    return new Date(NaN).toISOString();
  } catch (error) {
    return `${error}`;
  }
}

export function otherArguments() {
  const text = "2026-12-27 20:00-05";
  const objects = [Object(text), [text], { valueOf: () => 5 }, { [Symbol.toPrimitive]: () => text }, new Date(1234)];
  return [[...objects, null, undefined, true, 1.9].map((value) => new Date(value)), new Date(99, 12, 0, 25)];
}

export function dateIsAnOrdinaryClass() {
  class Deadline extends Date {
    year = this.getFullYear();
  }
  const deadline = new Deadline("2026-12-31 20:00-05");
  return [
    [deadline.year, deadline instanceof Deadline, deadline instanceof Date, Deadline.parse("1/2/2026")],
    [new Date().constructor === Date, structuredClone(deadline).constructor === Date, Date().slice(25)],
    [Date.name, Date.length, Object.keys(Date), Object.prototype.toString.call(deadline)],
  ];
}
