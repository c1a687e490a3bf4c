// What `Intl` lacks, and where it differs from Node.js on purpose. The judge compares the rest.

import { expect, start, test } from "replicator/test";

import app from "./app";

test("Intl names the locale or option that it lacks, and logs it", async () => {
  const service = start(app);
  for (const [code, cause] of [
    ["new Intl.PluralRules('ff-Adlm')", 'the locale "ff-Adlm"'],
    ["1n.toLocaleString('ars')", 'the locale "ars"'],
    ["[1234.5].toLocaleString('haw')", 'the locale "haw"'],
    ["new Uint16Array([1234]).toLocaleString('gsw-CH')", 'the locale "gsw-CH"'],
    ["1n.toLocaleString('en', { style: 'unit', unit: 'byte' })", 'the unit "byte"'],
    [
      "1n.toLocaleString('en', { style: 'currency', currency: 'USD', currencyDisplay: 'name' })",
      "the option currencyDisplay",
    ],
    ["Intl.DateTimeFormat('en-u-ca-hebrew')", 'the calendar "hebrew"'],
    ["Intl.DateTimeFormat('en', { calendar: 'persian' })", 'the calendar "persian"'],
    ["Intl.DateTimeFormat('en', { dayPeriod: 'long' })", "the option dayPeriod"],
    ["Intl.DateTimeFormat('en', { timeZoneName: 'longGeneric' })", 'the option timeZoneName: "longGeneric"'],
    ["Intl.DateTimeFormat('en', { hour: 'numeric', second: 'numeric' })", "a format with just hour, second"],
    ["Intl.DateTimeFormat().formatRange(0, 1)", "formatRange() of DateTimeFormat"],
    ["'a'.localeCompare('b', 'de', { usage: 'search' })", 'the option usage: "search"'],
    ["new Intl.Locale('en').getCalendars()", "getCalendars() of Locale"],
    ["new Intl.Segmenter()", "Segmenter"],
  ]) {
    await expect(service.anonymous.read({ code })).rejects.toThrow(`lacks ${cause}`);
    await service.anonymous.write({ code: `try { ${code} } catch {}` });
    expect((await service.logs()).join()).toContain(`lacks ${cause}`);
  }
});

test("a lack is logged once, and a call that is undone doesn't count", async () => {
  const service = start(app);
  const { read, write } = service.anonymous;
  const code = "for (const _ of [1, 2]) 'Segmenter' in Intl";
  await expect(write({ code: `${code}; throw 1` })).rejects.toThrow();
  const counts = [(await service.logs()).length];
  for (const call of [read, read, write, write, read]) {
    await call({ code });
    counts.push((await service.logs()).length);
  }
  expect(counts).toEqual([1, 1, 1, 1, 0, 0]);
});

test("a lack in init is logged by the first request", async () => {
  const service = start(app, { config: { init: "Intl.DisplayNames" } });
  for (const code of ["1", "2"]) await service.anonymous.write({ code });
  expect((await service.logs()).map((line) => line.includes("lacks DisplayNames"))).toEqual([true]);
});

test("zones keep their names, and weeks their minimal days", () => {
  const idOf = (timeZone: string) => Intl.DateTimeFormat("en", { timeZone }).resolvedOptions().timeZone;
  const ids = "UTC Etc/GMT0 Etc/GMT+5 Europe/London US/Pacific Asia/Kolkata Asia/Calcutta America/St_Johns -03:30";
  expect(ids.toLowerCase().split(" ").map(idOf).join(" ")).toBe(ids);
  const weekOf = (tag: string) => Object(new Intl.Locale(tag)).getWeekInfo();
  expect(["en-US", "de"].map((tag) => weekOf(tag).minimalDays)).toEqual([1, 4]);
});

test("a request has fuel for 4,700 dates", async () => {
  const code = "for (let day = 0; day < 4700; day++) new Date(day * 864e5).toLocaleDateString('en-GB')";
  expect(await start(app).anonymous.write({ code })).toBe("13/11/1982");
});
