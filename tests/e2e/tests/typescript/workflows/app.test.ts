import { expect, start, test } from "replicator/test";

import app from "./app";

async function begun(name: string, text = "", time?: Date) {
  const service = start(app, { time });
  const ann = service.as("ann");
  await ann.begin({ name, text });
  await service.advance({ ms: 0 });
  const answer = async () => (await service.fetches())[0].answer({ body: "a" });
  return { service, ann, answer, run: () => ann.find({ id: "it" }) };
}

test("a replay sees the same time, random numbers, rows and errors, and logs nothing", async () => {
  const { service, ann, run } = await begun("stable");
  await service.advance({ seconds: 1 });
  expect(await run()).toEqual({ status: "done", user: "certificate:test#ann", result: [true, ...(await ann.notes())] });
  expect(await service.logs()).toEqual(["once"]);
});

test("an id starts one run, and is forgotten a day after the end", async () => {
  const { service, ann, run } = await begun("stable");
  await service.advance({ hours: 23 });
  await ann.begin({ name: "stable", text: "" });
  expect(await ann.notes()).toHaveLength(1);
  await service.advance({ hours: 3 });
  expect(await run()).toBeNull();
});

test("a refused request starts nothing", async () => {
  const service = start(app);
  await expect(service.anonymous.begin({ name: "stable", text: "refuse" })).rejects.toThrow("no");
  await service.anonymous.begin({ name: "signals", text: "" });
  await service.advance({ ms: 0 });
  expect(await service.anonymous.notes()).toEqual([]);
  expect(await service.runs()).toMatchObject([{ waits: ["cx.sleep"] }]);
});

test("early signals are kept in order", async () => {
  const { service, ann, run } = await begun("signals");
  for (const value of [2, 1, 3]) await ann.tell({ id: "it", value });
  await service.advance({ seconds: 1 });
  expect(await run()).toMatchObject({ result: [2, 1] });
  expect(await ann.tell({ id: "it", value: 4 })).toBe(false);
  expect(await service.sql`select name, value from rsm_messages`).toEqual([
    { name: "#note", value: "has ended without taking the signal number" },
  ]);
});

test("a refusal reaches the parent", async () => {
  const { service, run } = await begun("parent", "refusing");
  await service.advance({ seconds: 1 });
  expect(await run()).toMatchObject({ status: "refused", error: "sold out" });
});

test("a fault undoes its step, which is repeated later", async () => {
  const { service, ann } = await begun("faulty");
  await service.sql`insert into notes values ('taken')`;
  await expect(service.advance({ ms: 1 })).rejects.toThrow(/run "it" of scripted, step 2: app.ts:\d+: .*UNIQUE/);
  expect(await ann.notes()).toEqual(["taken"]);
  await service.sql`delete from notes`;
  await service.advance({ hours: 2 });
  expect(await ann.notes()).toEqual(["before", "taken"]);
});

test("what can't work says so", async () => {
  const caching = await begun("caching");
  await caching.answer();
  await expect(caching.service.advance({ seconds: 1 })).rejects.toThrow('does "cx.sleep", where the run did "GET');
  await expect((await begun("endless")).service.advance({ days: 1 })).rejects.toThrow("cx.run()");
  await expect((await begun("paging")).service.advance({ minutes: 1 })).rejects.toThrow("cx.run()");
  await expect((await begun("counting")).service.advance({ ms: 1 })).rejects.toThrow("other values than before");
  await expect(begun("again")).rejects.toThrow("an id of its own");
  await expect(begun("meddling")).rejects.toThrow("can only be read");
  await expect(begun("stuck")).rejects.toThrow("no fetch, timer, signal or child will settle");
  await expect((await begun("streaming")).answer()).rejects.toThrow("no streams");
});

test("an abort ends a GET, but not a POST", async () => {
  const get = await begun("aborting", "GET");
  await get.service.advance({ seconds: 2 });
  expect((await get.run()).result).toContain("TimeoutError");
  const post = await begun("aborting", "POST");
  await post.service.advance({ seconds: 2 });
  await post.answer();
  expect(await post.run()).toMatchObject({ result: 200 });
});

test("a user's text gets no secret", async () => {
  const { service } = await begun("authorized", "{secret:stripe}");
  await expect(service.fetches()).rejects.toThrow('"authorization" was computed at run time');
});

test("an error without a handler undoes its step", async () => {
  const { service, ann } = await begun("unhandled");
  await expect(service.advance({ ms: 1 })).rejects.toThrow("UNIQUE");
  expect(await ann.notes()).toEqual([]);
});

test("no branch wakes after a refusal", async () => {
  const { service, ann, answer, run } = await begun("late");
  await service.advance({ ms: 10 });
  await answer();
  expect([(await run()).status, await ann.notes()]).toEqual(["refused", []]);
});

test("a deadline after a failed request doesn't delay the end", async () => {
  const { service, run } = await begun("deadline");
  await (await service.fetches())[0].answer({ status: 503 });
  await service.advance({ ms: 1 });
  expect(await run()).toMatchObject({ status: "done" });
});

test("a run that fails at a signal can be cancelled", async () => {
  const { service, ann, run } = await begun("poisoned");
  await ann.tell({ id: "it", value: 1 });
  await expect(service.advance({ ms: 1 })).rejects.toThrow("TypeError");
  await ann.cancel();
  await service.advance({ minutes: 1 });
  expect(await run()).toMatchObject({ status: "cancelled" });
});

test("hundreds of children can end at once", async () => {
  const { service, run } = await begun("wide");
  await service.advance({ seconds: 2 });
  expect(await run()).toMatchObject({ result: 300 });
});

test("an idempotency key isn't sent after 23 hours", async () => {
  const { service, run } = await begun("insisting");
  await service.advance({ hours: 23 });
  await (await service.fetches())[0].fail("timeout");
  expect((await run()).result).toContain("unknown after 23 hours");
});

test("a run that a step starts again later, as after a restore, has its first key", async () => {
  async function key(id: string, pausesMs: number[]) {
    // The key depends on when the sleep is due, so each service begins at the same time.
    const { service } = await begun("startingLate", id, new Date(Date.UTC(2030, 0)));
    for (const ms of pausesMs) await service.advance({ ms });
    return (await service.fetches())[0].headers["idempotency-key"];
  }
  const first = await key("a", [1_500]);
  expect(await key("a", [1_400, 1_000])).toBe(first);
  expect(await key("b", [1_500])).not.toBe(first);
});

test("a changed order of steps repeats no request", async () => {
  const { service, answer } = await begun("listing");
  await answer();
  await service.swap();
  await expect(service.advance({ ms: 1 })).rejects.toThrow('would repeat "POST');
});

test("a wait that is awaited again gets a signal that came before its timeout", async () => {
  const { service, ann, run } = await begun("reminding");
  await service.advance({ seconds: 1 });
  await ann.tell({ id: "it", value: 7 });
  await service.advance({ seconds: 10 });
  expect(await run()).toMatchObject({ result: 7 });
});

test("a run that begins anew keeps its signals, and not its journal", async () => {
  const { service, ann, run } = await begun("summing");
  for (const value of [1, 2, 4]) await ann.tell({ id: "it", value });
  await service.advance({ seconds: 5 });
  expect(await service.sql`select * from rsm_steps`).toHaveLength(2);
  await ann.tell({ id: "it", value: 0 });
  await service.advance({ seconds: 1 });
  expect(await run()).toMatchObject({ result: "7" });
});

test("too many writes in one run are an error with advice", async () => {
  await expect((await begun("importing")).service.advance({ minutes: 1 })).rejects.toThrow("cx.run()");
});

test("a race that is lost at once takes no signal", async () => {
  const { service, ann, run } = await begun("overdue");
  await ann.tell({ id: "it", value: 7 });
  await service.advance({ seconds: 1 });
  expect(await run()).toMatchObject({ result: 7 });
});

test("Promise.all drops later errors if the function catches the first", async () => {
  const { service, run } = await begun("undoing");
  await service.advance({ seconds: 10 });
  expect(await run()).toMatchObject({ status: "done" });
});

test("a run can begin anew as another workflow", async () => {
  const { service } = await begun("renamed");
  await service.advance({ ms: 1 });
  expect(await service.runs()).toMatchObject([{ id: "it", workflow: "successor", status: "waiting" }]);
});

test("a refusal stops a branch that waits for a GET", async () => {
  const { service, ann, run } = await begun("expiring");
  await service.advance({ ms: 1 });
  expect([(await run()).status, await ann.notes()]).toEqual(["refused", []]);
});

test("a wait that is polled by races gets its signal", async () => {
  const { service, ann, run } = await begun("peeking");
  await ann.tell({ id: "it", value: 1 });
  await service.advance({ seconds: 2 });
  expect(await run()).toMatchObject({ status: "done" });
});

test("a replay that runs out of fuel is logged with advice", async () => {
  const { service } = await begun("brooding");
  await expect(service.advance({ days: 1 })).rejects.toThrow("out of fuel");
  expect(`${await service.logs()}`).toContain("move parts into children with cx.run()");
});

test("the timeout of a request works in a clean-up, and doesn't outlast the request", async () => {
  for (const outcome of ["200", "TimeoutError"]) {
    const { service, ann, answer, run } = await begun("impatient");
    await ann.cancel();
    await service.advance({ ms: 1 });
    await (outcome === "200" ? answer() : service.advance({ seconds: 1 }));
    expect(`${(await run()).status} ${await ann.notes()}`).toContain(`cancelled ${outcome}`);
  }
});

test("copies of cx and of a body work, and so do many bytes", async () => {
  const { service, run } = await begun("copying");
  await service.advance({ ms: 1 });
  expect((await run()).result).toEqual(["certificate:test#ann", "text"]);
});

test("reordered runs and timers keep their ids", async () => {
  const { service, run } = await begun("reordering");
  await service.swap();
  await service.advance({ ms: 1 });
  expect([(await run()).result]).toEqual(await service.logs());
});

test("a replay gives errors the same stacks", async () => {
  const { service, run } = await begun("reporting");
  await service.advance({ seconds: 3 });
  expect(await run()).toMatchObject({ status: "done" });
});
