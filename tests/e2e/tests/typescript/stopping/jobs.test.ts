// Cancels each job at each of its waits, with and without a swap there.

import { expect, start, test } from "replicator/test";

import app from "./app";
import { SERVER } from "./effects";

/** What each job sends if nobody cancels it. A path with `busy` fails once, and one with `full` always. */
const PLANS = {
  saga:
    "book/flight book/busy-car book/bike book/payment book/full-hotel " +
    "undo/book/payment undo/book/bike undo/book/flight",
  billing: "book/access busy-charge/1 busy-charge/1 statement/1 busy-charge/2 busy-charge/2 statement/2",
  approval: "book/budget ask remind pay",
  fanOut: "book/seat-1 book/seat-2 book/seat-3 book/seat-4 book/seat-5",
  polling: "hold/video busy-video busy-video publish undo/hold/video",
  retrying: "book/busy-order book/busy-order busy-confirmation busy-confirmation",
  series: "hello full-tips bye",
  schedule: "hold/north hold/south export/north export/south undo/hold/north undo/hold/south report",
  queue: "hold/task-1 export/task-1 undo/hold/task-1 hold/task-2 export/task-2 undo/hold/task-2",
  agent: "chat/completions chat/completions book/table chat/completions chat/completions mail",
};

/** Answers as OpenAI's server does: with two calls of tools, and then with a text. */
function complete(request) {
  const name = ["table", "ask"][(request.json().messages.length - 1) / 2];
  const tool_calls = name && [{ id: name, type: "function", function: { name, arguments: "{}" } }];
  return { choices: [{ index: 0, message: { role: "assistant", content: name ? null : "Done.", tool_calls } }] };
}

/** Serves a job until all runs have ended, and cancels it before the event `cancelAt`. */
async function serve(job: string, cancelAt = -1, swaps = false) {
  const service = start(app);
  const [ann, sent, effects] = [service.anonymous, [], []];
  if (job === "schedule") await ann.schedule().then(() => service.advance({ days: 1 }));
  else await ann.begin_job({ job });
  if (job === "queue") for (const value of [1, 2]) await ann.tell({ value });
  let [events, allowed] = [0, Infinity];
  for (; (await service.runs())[0].status === "waiting"; events++) {
    expect(events).toBeLessThan(40);
    if (events === cancelAt) {
      allowed = sent.length + (await service.fetches()).length;
      expect(await ann.cancel()).toBe(true);
      if (swaps) await service.swap();
    }
    const [request] = await service.fetches();
    if (!request) {
      await service.advance({ minutes: 1 });
      continue;
    }
    const path = request.url.slice(SERVER.length);
    if (path === "remind") await ann.tell({ value: 1 }).then(() => service.advance({ seconds: 1 }));
    const fails = path.includes("full") || (/busy|chat/.test(path) && !sent.includes(path));
    sent.push(path);
    if (!fails) effects.push(path);
    await request.answer(fails ? { status: 409 } : { json: path.startsWith("chat") ? complete(request) : {} });
  }
  expect(await service.fetches()).toEqual([]);
  const { status } = (await service.runs()).find(({ id }) => id === "it");
  const due = effects.filter((path) => path.startsWith("hold/") || (path.startsWith("book/") && status !== "done"));
  expect({
    cancelAt,
    newWork: sent.slice(allowed).filter((path) => !path.startsWith("undo/")),
    undone: effects.filter((path) => path.startsWith("undo/")).sort(),
    caught: (await ann.notes()).filter((text) => text !== "status 409"),
  }).toEqual({ cancelAt, newWork: [], undone: due.map((path) => `undo/${path}`).sort(), caught: [] });
  if (status === "done") expect(sent.join(" ")).toBe(PLANS[job]);
  return { events, sent };
}

for (const [job, plan] of Object.entries(PLANS)) {
  test(`${job} stops at each wait, and undoes each effect once`, async () => {
    const { events, sent } = await serve(job);
    expect(sent.join(" ")).toBe(plan);
    for (let at = 0; at < events; at++) for (const swaps of [false, true]) await serve(job, at, swaps);
  });
}
