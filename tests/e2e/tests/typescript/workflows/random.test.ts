// Repeats the events that expected.mjs has recorded in Node.js, with a swap before each.

import { expect, start, test } from "replicator/test";

import app from "./app";
import cases from "./expected.json";

for (const { seed, events, notes, result } of cases) {
  test(`seed ${seed}`, async () => {
    const service = start(app);
    await service.anonymous.begin_random({ seed });
    for (const { ms, signal, url, status, value } of events) {
      await service.swap();
      if (url) await (await service.fetches()).find((fetch) => fetch.url === url).answer({ status, json: { value } });
      else if (ms === undefined) await service.anonymous.tell({ id: "root", value: signal });
      else await service.advance({ ms });
    }
    expect(await service.anonymous.notes()).toEqual(notes);
    expect(await service.anonymous.find({ id: "root" })).toEqual({ status: "done", user: null, result });
    expect(await service.sql`select * from rsm_steps`).toEqual([]);
  });
}
