import { expect, start, test } from "replicator/test";

import app from "./app";
import { begun } from "./begun";
import { SERVER } from "./effects";
import { mistakes } from "./scripts";

test("a run that is cancelled before its first step sends nothing, and cleans up", async () => {
  const { ann, pending } = await begun("paying");
  await ann.cancel();
  expect([await pending(), await ann.notes(), (await ann.find()).status]).toEqual([[], ["freed"], "cancelled"]);
});

test("a failing run is cancelled at once, and cleans up", async () => {
  const { ann, answer } = await begun("paying");
  await answer("pay");
  await expect(answer("ship", 404)).rejects.toThrow("status 404");
  await ann.cancel();
  await answer("refund");
  expect([await ann.notes(), (await ann.find()).status]).toEqual([["freed"], "cancelled"]);
});

test("the log says what a stopped run has left undone, and the tables forget it with the run", async () => {
  const { service, ann, answer } = await begun("paying");
  await answer("pay");
  await ann.cancel();
  await answer("ship");
  await answer("refund");
  expect(await service.logs()).toEqual([
    `run "it" has stopped before POST ${SERVER}mail`,
    `run "it" has no cx.undo() right after POST ${SERVER}ship`,
  ]);
  expect(await service.sql`select * from rsm_messages`).toHaveLength(2);
  await service.advance({ hours: 26 });
  expect(await service.sql`select * from rsm_messages`).toEqual([]);
});

test("a distant descendant begins nothing while the cancellation is on its way", async () => {
  const { service, ann, answer } = await begun("nested", "xxx");
  const [payment] = await service.fetches();
  await ann.cancel();
  await payment.answer();
  await answer("refund");
  expect(await ann.find()).toMatchObject({ status: "cancelled" });
});

test("a child stops with a parent that has missed its deadline", async () => {
  const { service, ann, answer } = await begun("deadline");
  await service.advance({ seconds: 3 });
  await answer("pay");
  expect(await ann.find()).toMatchObject({ status: "waiting" });
  await answer("refund");
  expect(await ann.find()).toMatchObject({ status: "done" });
});

test("only cx.run of a cancelled child throws, and a started run outlasts its starter", async () => {
  const { service, ann, pending } = await begun("partial");
  expect([await pending(), (await ann.find()).result]).toEqual([[], "Cancelled"]);
  expect((await service.runs())[0]).toMatchObject({ id: "other", status: "waiting" });
});

test("a clean-up that frees a lock doesn't wake the stopped code", async () => {
  const { service, ann, answer } = await begun("locked");
  await service.advance({ seconds: 1 });
  await ann.cancel();
  await service.advance({ seconds: 3 });
  await answer("last");
});

test("the id of an ended run needs `again`", async () => {
  const { ann, answer } = await begun("listening", "first");
  await ann.begin({ name: "listening", text: "ignored", again: true });
  await ann.tell({ value: 1 });
  await answer("unlock");
  await expect(ann.begin({ name: "listening" })).rejects.toThrow('the run "it" has ended. Say what its id means');
  await ann.begin({ name: "listening", again: false });
  expect(await ann.tell({ value: 2 })).toBe(false);
  await ann.begin({ name: "listening", text: "second", again: true });
  await ann.tell({ value: 3 });
  await answer("unlock");
  expect(await ann.notes()).toEqual(["first 1", "second 3"]);
});

for (const isCancelled of [false, true]) {
  test(`a run that is started during a clean-up follows it, with its signals. Cancelled: ${isCancelled}`, async () => {
    const { ann, answer, pending } = await begun("listening", "first");
    await (isCancelled ? ann.cancel() : ann.tell({ value: 1 }).then(pending));
    await ann.tell({ value: 2 });
    await expect(ann.begin({ name: "listening" })).rejects.toThrow("has stopped");
    await ann.begin({ name: "listening", text: "second", again: true });
    await ann.tell({ value: 3 });
    await answer("unlock");
    await answer("unlock");
    expect([(await ann.notes()).at(-1), (await ann.find()).status]).toEqual(["second 3", "done"]);
  });
}

for (const isSameCall of [true, false]) {
  test(`only a signal in the call of a start gets a new run if the old one ends without it: ${isSameCall}`, async () => {
    const { service, ann, answer, pending } = await begun("digest");
    await ann.tell({ value: 1 });
    await service.advance({ seconds: 1 });
    await ann.enqueue({ name: "digest", values: isSameCall ? [2] : [] });
    if (!isSameCall) await ann.tell({ value: 2 });
    await answer("mail/1");
    expect(await pending()).toEqual(isSameCall ? ["mail/2"] : []);
  });
}

test("a first step that throws stops no other run", async () => {
  const service = start(app);
  await service.anonymous.begin_all({ names: ["paying", "unknown", "paying"] });
  await expect(service.advance({ seconds: 1 })).rejects.toThrow("step 1");
  expect(await service.fetches()).toHaveLength(2);
});

test("a clean-up that awaits a withdrawn request is a fault that names the withdrawal", async () => {
  const { service, ann } = await begun("undoingFirst");
  const [request] = await service.fetches();
  await ann.cancel();
  await service.advance({ ms: 0 });
  await expect(request.fail("withdrawn", { mayHaveArrived: false })).rejects.toThrow(
    "A withdrawn request never settles",
  );
});

test("a look-up fails rather than deny a run of another workflow", async () => {
  const { ann } = await begun("deaf");
  await expect(ann.find_other()).rejects.toThrow('cx.findRun(random, "it"): a run of scripted has this id');
  expect(await ann.find_any()).toMatchObject({ status: "waiting" });
});

test("a repeated signal starts no run, although the first came with a start", async () => {
  const { service, ann, answer, pending } = await begun("digest");
  await ann.enqueue({ name: "digest", values: [1] });
  await service.advance({ seconds: 1 });
  await ann.tell({ value: 1 });
  await answer("mail/1");
  expect(await pending()).toEqual([]);
});

test("each start whose task the old run leaves gets one run", async () => {
  for (const [name, paths] of Object.entries({ digest: ["mail/1", "mail/2", "mail/3"], deaf: Array(4).fill("mail") })) {
    const { ann, answer } = await begun(name);
    for (const value of [1, 2, 3]) await ann.enqueue({ name, values: [value] });
    for (const path of paths) await answer(path);
    expect(await ann.find()).toMatchObject({ status: "done" });
  }
});

test("the number of requests has no limit of its own", async () => {
  const { service, ann } = await begun("wide");
  await (await service.fetches())[209].answer();
  expect(await ann.find()).toMatchObject({ result: 200 });
});

for (const message of Object.keys(mistakes)) {
  test(`a mistake is a fault: ${message}`, async () => {
    await expect((await begun("mistaken", message)).pending()).rejects.toThrow(message);
  });
}
