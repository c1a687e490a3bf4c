// Until a run stops, it must do what expected.mjs has recorded in Node.js. After that, the rules of stopping must hold.

import { expect, start, test } from "replicator/test";

import app from "./app";
import cases from "./expected.json";
import { randomFrom } from "./program.mjs";

/** Repeats Node.js's events, and then makes random ones until all runs have ended. Cancels most runs on the way. */
async function play({ seed, events, notes }) {
  const [service, random, sent] = [start(app), randomFrom(seed + 99), new Set<string>()];
  const [ann, cancelAt] = [service.anonymous, random(4) ? random(events.length + 4) : Infinity];
  await ann.begin_random({ seed });
  for (let at = 0; (await service.runs())[0].status === "waiting"; at++) {
    expect(at).toBeLessThan(500);
    const pending = await service.fetches();
    for (const { url } of pending) if (url.includes("/pay")) sent.add(url.split("?")[1]);
    if (at === cancelAt) await service.sql`insert into notes values ('["it","is cancelled"]')`;
    if (at >= cancelAt) await ann.cancel();
    if (random(4) === 0) await service.swap();
    const other = pending.length && random(3) ? pending[random(pending.length)] : { ms: 60_000 };
    const { url, status = random(4) ? 200 : 404, ms, value } = (at < cancelAt && events[at]) || other;
    if (value !== undefined) await ann.tell({ value });
    if (url) await pending.find((fetch) => fetch.url === url).answer({ status });
    else await service.advance({ ms: ms ?? 0 });
  }
  const [found, alike] = [await ann.notes(), events[cancelAt]?.noted ?? notes.length];
  expect(found.slice(0, alike)).toEqual(notes.slice(0, alike));
  expect((await service.fetches()).filter(({ url }) => !url.includes("/read"))).toEqual([]);
  return { trace: found.map((text) => JSON.parse(text)), sent, runs: await service.runs() };
}

function checkRules({ trace, sent }, { id, status }) {
  const isWithin = (inner: string, outer: string) => `${inner}.`.startsWith(`${outer}.`);
  const details = (whats: string[], from = 0) =>
    trace.flatMap(([run, what, detail], at) => (at >= from && run === id && whats.includes(what) ? [detail] : []));

  // 1. A stopped run begins nothing and throws nothing. The step in which its function returns is its last whole one.
  const stop = trace.findIndex(([run, what]) => isWithin(id, run) && ["is cancelled", "returns"].includes(what));
  const isEvent = ([run, what], at) => at > stop && (run !== id || what === "answered");
  const after = trace[stop][0] === id && trace[stop][1] === "returns" ? trace.findIndex(isEvent) : stop;
  if (after >= 0) expect(details(["sends"], after).filter((name) => sent.has(name))).toEqual([]);
  expect(details(["woke"], stop)).toEqual([]);
  expect(details(["caught"]).filter((message) => message !== "declined")).toEqual([]);

  // 2. What is under way comes back, and the function is done if that takes it to its end.
  expect(details(["answered"]).sort()).toEqual(
    details(["sends"])
      .filter((name) => sent.has(name))
      .sort(),
  );
  expect(status).toBe(details(["returns"]).length ? "done" : "cancelled");

  // 3. Then the clean-ups run to their ends, once each, the newest first.
  const due = details(status === "done" ? ["atEnd"] : ["atEnd", "undo"]).reverse();
  expect(details(["cleans", "cleaned"])).toEqual(due.flatMap((name) => [name, name]));

  // 4. The run is the only scope: by then, its own code and all its descendants are silent.
  const first = trace.findIndex(([run, what]) => run === id && what === "cleans");
  const isLate = ([run, what]) => isWithin(run, id) && !(run === id && /^clean|^is cancelled/.test(what));
  if (first >= 0) expect(trace.slice(first).filter(isLate)).toEqual([]);
}

for (const recorded of cases) {
  test(`seed ${recorded.seed}`, async () => {
    const played = await play(recorded);
    for (const run of played.runs) checkRules(played, run);
  });
}
