import { expect, start, test } from "replicator/test";

import app from "./app";
import { SERVER } from "./effects";
import { mistakes, races, racesByHand } from "./scripts";

const USED_UP = 'run "it" has used up the signal number in code that has changed nothing with it';
const UNCHECKED = 'run "it" has used up too many signals to check that each has had an effect, such as number';

async function begun(name: string, text?: string) {
  const service = start(app);
  const ann = service.anonymous;
  await ann.begin({ name, text });
  const pending = async () => (await service.fetches()).map(({ url }) => url.slice(SERVER.length));
  async function answer(path: string, status = 200) {
    expect(await pending()).toEqual([path]);
    await (await service.fetches())[0].answer({ status });
  }
  return { service, ann, pending, answer };
}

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

for (const ms of [0, 1]) {
  test(`only a signal that comes with a start gets a new run if the old one ends without it: ${ms} ms`, async () => {
    const { service, ann, answer, pending } = await begun("digest");
    await ann.tell({ value: 1 });
    await service.advance({ seconds: 1 });
    await ann.begin({ name: "digest", again: true });
    await service.advance({ ms });
    await ann.tell({ value: 2 });
    await answer("mail/1");
    expect(await pending()).toEqual(ms ? [] : ["mail/2"]);
  });
}

test("a first step that throws stops no other run", async () => {
  const service = start(app);
  await service.anonymous.begin_all({ names: ["paying", "unknown", "paying"] });
  await expect(service.advance({ seconds: 1 })).rejects.toThrow("step 1");
  expect(await service.fetches()).toHaveLength(2);
});

for (const way of Object.keys(races)) {
  test(`a signal between two races is taken once: ${way}`, async () => {
    const { service, ann, answer, pending } = await begun("racing", way);
    await service.advance({ seconds: 2 });
    await ann.tell({ value: 7 });
    await service.advance({ seconds: 1 });
    await service.swap();
    await answer("remind");
    await service.advance({ seconds: 1 });
    if (way === "polled") await answer("remind").then(() => service.advance({ seconds: 1 }));
    expect([await pending(), (await ann.find()).result]).toEqual([[], [7, null]]);
  });
}

for (const way of Object.keys(racesByHand)) {
  test(`a signal that a race by hand has swallowed leaves a trace: ${way}`, async () => {
    const { service, ann, answer } = await begun(way === "guarded" ? "racingAtEnd" : "racing", way);
    await service.advance({ seconds: 2 });
    await ann.tell({ value: 7 });
    const trace = {
      abandoned: 'run "it" takes the signal number back from a wait that nothing awaits',
      guarded: USED_UP,
    }[way];
    const raced = answer("remind").then(() => service.advance({ ms: 500 }));
    if (trace) expect(await raced.then(service.logs)).toEqual([trace]);
    else await expect(raced).rejects.toThrow("give its cx.waitFor { always: true }");
    await ann.cancel();
    await service.advance({ ms: 0 });
  });
}

for (const name of ["charging", "peeking", "polling", "pollingHelper"]) {
  test(`a signal that sets a variable to its value neither comes again nor blocks the next one: ${name}`, async () => {
    const { service, ann } = await begun(name, "10");
    for (const value of [10, 20]) await ann.tell({ value }).then(() => service.advance({ seconds: 70 }));
    expect([await ann.notes(), await service.logs()]).toEqual([["10", "20"], [USED_UP]]);
  });
}

for (const [name, notes] of Object.entries({ readingLate: ["undefined and 7"], failingBeside: ["7"] })) {
  test(`a clean-up gets a signal only if no code has received it: ${name}`, async () => {
    const { service, ann } = await begun(name);
    await ann.tell({ value: 7 });
    await service.advance({ seconds: 3 });
    await ann.cancel();
    await service.advance({ seconds: 5 });
    expect(await ann.notes()).toEqual(notes);
  });
}

test("a clean-up gets the second of two early signals, of which the code has read only the first", async () => {
  const { service, ann } = await begun("payingTwice");
  for (const value of [5, 7]) await ann.tell({ value });
  await service.advance({ seconds: 3 });
  await ann.cancel();
  await service.advance({ seconds: 5 });
  expect(await ann.notes()).toEqual(["5", "7"]);
});

test("a wait that has lost a race sets its flag", async () => {
  const { service, ann, answer } = await begun("subscribing");
  await service.advance({ seconds: 2 });
  await ann.tell({ value: 1 });
  await service.swap();
  await answer("charge");
  expect([await ann.find(), await service.logs()]).toMatchObject([{ status: "done" }, []]);
});

test("a wait that has lost a race makes no call, and the log says so", async () => {
  const { service, ann, answer, pending } = await begun("subscribing", "with a call");
  await service.advance({ seconds: 2 });
  await ann.tell({ value: 1 });
  await answer("charge");
  expect([await pending(), await ann.notes()]).toEqual([["charge"], []]);
  const [line, ...others] = await service.logs();
  expect([line.includes("keeps the signal number from a wait that has lost a race"), others]).toEqual([true, []]);
});

for (const [way, notes] of Object.entries({ returns: ["undefined 0", "7 1"], handles: ["undefined 1"] })) {
  test(`a lost helper that counts its signals counts each once: it ${way} them`, async () => {
    const { service, ann, answer } = await begun("counting", way);
    await service.advance({ seconds: 2 });
    await ann.tell({ value: 7 });
    for (let left = notes.length; left > 0; left--) await answer("reply");
    expect([await ann.notes(), await service.fetches()]).toEqual([notes, []]);
  });
}

test("a loop over Promise.all needs no further replays", async () => {
  const { service, ann } = await begun("pairing", "300");
  for (let value = 0; value < 600; value++) await ann.tell({ value });
  await service.advance({ seconds: 10 });
  expect(await ann.find()).toMatchObject({ status: "done" });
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

test("signals for staggered waits of one Promise.all cost no further replays", async () => {
  const { service, ann } = await begun("staggered", "150");
  await ann.tell({ value: 0 });
  await service.advance({ minutes: 1 });
  for (let value = 1; value < 150; value++) await ann.tell({ value });
  await service.advance({ seconds: 10 });
  expect([await ann.find(), await service.logs()]).toMatchObject([{ result: 150 }, []]);
});

test("a clean-up gets the signal that lay in the stopped function's Promise.all", async () => {
  const { service, ann } = await begun("holding");
  await ann.tell({ value: 7 });
  await service.advance({ seconds: 2 });
  await ann.cancel();
  await service.advance({ seconds: 5 });
  expect(await ann.notes()).toEqual(["7"]);
});

for (const [reaction, notes] of Object.entries({ undo: ["refund 5", "7 and undefined"], variable: ["7 and 5"] })) {
  test(`a clean-up takes only its own signal from a Promise.all, and the other's ${reaction} stays`, async () => {
    const { service, ann } = await begun("holdingTwo", reaction);
    await ann.send({ name: "a", value: 5 });
    await ann.tell({ value: 7 });
    await service.advance({ seconds: 2 });
    await ann.cancel();
    await service.advance({ seconds: 5 });
    expect(await ann.notes()).toEqual(notes);
  });
}

test("a signal that has registered a clean-up is used up", async () => {
  const { service, ann } = await begun("refunding");
  await ann.tell({ value: 7 });
  await service.advance({ seconds: 2 });
  await ann.cancel();
  await service.advance({ seconds: 5 });
  expect(await ann.notes()).toEqual(["undefined", "refund 7"]);
});

test("a clean-up takes no signal back that the stopped code has read", async () => {
  const { service, ann } = await begun("sharing");
  for (const value of [5, 7]) await ann.tell({ value });
  await service.advance({ seconds: 2 });
  await ann.cancel();
  await service.advance({ seconds: 5 });
  expect([await ann.notes(), await service.logs()]).toEqual([["undefined and 5,7"], [USED_UP]]);
});

test("a signal that has only registered an undo which never runs counts as not taken", async () => {
  const { service, ann } = await begun("payingLate");
  await service.advance({ seconds: 2 });
  await ann.tell({ value: 7 });
  await service.advance({ minutes: 2 });
  expect(await service.logs()).toEqual(['run "it" has ended without taking the signal number']);
});

test("a signal that prevents a handler's timeout is used up", async () => {
  const { service, ann, pending } = await begun("watching", "always");
  await pending();
  await ann.tell({ value: 7 });
  await service.advance({ ms: 0 });
  await service.advance({ seconds: 9 });
  expect([await ann.notes(), await service.logs()]).toEqual([["missed 2"], []]);
});

test("a timeout doesn't hide that a signal went to a callback that nothing awaited", async () => {
  const { service, ann, pending } = await begun("watching");
  await pending();
  await ann.tell({ value: 7 });
  await expect(service.advance({ seconds: 3 })).rejects.toThrow("give its cx.waitFor { always: true }");
  await ann.cancel();
  await service.advance({ ms: 0 });
});

test("a signal that has made a difference doesn't hide one that a race by hand has swallowed", async () => {
  const { service, ann } = await begun("hiding");
  await service.advance({ seconds: 2 });
  for (const value of [5, 7]) await ann.tell({ value });
  await expect(service.advance({ seconds: 20 })).rejects.toThrow("give its cx.waitFor { always: true }");
  await ann.cancel();
  await service.advance({ ms: 0 });
});

for (const [name, result, warnings] of [["storing", 200, 0], ["tallying", 200, 1], ["quorum", 101, 1]] as const) {
  test(`hundreds of waits that nothing awaits yet fit a call's fuel, and swallow nothing unseen: ${name}`, async () => {
    const { service, ann } = await begun(name, "200");
    for (let value = 1; value <= 200; value++) await ann.tell({ value });
    await service.advance({ minutes: 2 });
    expect([await ann.find(), await service.logs()]).toMatchObject([{ result }, Array(warnings).fill(UNCHECKED)]);
  });
}

test("a signal in each of many lost Promise.all stays queued, within a call's fuel", async () => {
  const { service, ann } = await begun("countersigning", "50");
  for (let value = 1; value <= 49; value++) await ann.tell({ value });
  await service.advance({ minutes: 2 });
  expect([await ann.find(), await service.logs()]).toMatchObject([{ result: (49 * 50) / 2 }, []]);
});

test("a vote with a signal for each voter times out within a call's fuel", async () => {
  const { service, ann } = await begun("rollCall");
  for (let voter = 0; voter < 59; voter++) await ann.vote({ voter });
  await service.advance({ minutes: 2 });
  const warning = UNCHECKED.replace("number", "vote0");
  expect([await ann.find(), await service.logs()]).toMatchObject([{ result: 59 }, [warning]]);
});

test("votes that cancel out have each had an effect", async () => {
  const { service, ann } = await begun("tying");
  for (const value of [1, -1]) await ann.tell({ value });
  await service.advance({ minutes: 2 });
  expect([await ann.find(), await service.logs()]).toMatchObject([{ status: "done" }, []]);
});

test("a run with many completed teams ends within a call's fuel", async () => {
  const { service, ann } = await begun("signingInTeams");
  for (let voter = 0; voter < 60; voter++) await ann.vote({ voter });
  await service.advance({ seconds: 1 });
  expect(await ann.find()).toMatchObject({ result: 60 });
});

test("the next run gets the signals of incomplete teams, beside many completed teams", async () => {
  const { service, ann } = await begun("signingInPairs");
  async function vote(voters: number[]) {
    for (const voter of voters) {
      await ann.begin({ name: "signingInPairs", again: true });
      await ann.vote({ voter });
    }
    await service.advance({ seconds: 70 });
  }
  const [all, isLate] = [[...Array(60).keys()], (voter: number) => voter > 40 && voter % 2 === 1];
  await vote(all.filter((voter) => !isLate(voter)));
  await vote(all.filter(isLate));
  expect(await ann.notes()).toEqual(["20", "10"]);
});

test("a signal that no code has received stays queued beside many that have had an effect", async () => {
  const { service, ann } = await begun("teaming");
  for (let voter = 0; voter < 9; voter++) await ann.vote({ voter });
  await service.advance({ minutes: 2 });
  expect([await ann.find(), await service.logs()]).toMatchObject([{ result: [4, 1] }, []]);
});

test("a wait whose signal has gone to another wait still times out", async () => {
  const { service, ann } = await begun("reopening");
  await ann.tell({ value: 7 });
  await service.advance({ seconds: 6 });
  expect(await ann.find()).toMatchObject({ result: [7, ","] });
});

test("a signal that makes its branch throw is used up", async () => {
  const { service, ann } = await begun("choosing");
  await ann.tell({ value: 0 });
  await service.advance({ seconds: 3 });
  await ann.tell({ value: 7 });
  await service.advance({ ms: 0 });
  expect(await ann.find()).toMatchObject({ result: 7 });
});

test("a signal ends the function during a request", async () => {
  const { ann, answer, pending } = await begun("interrupted");
  await pending();
  await ann.tell({ value: 7 });
  await answer("mail");
  expect(await ann.find()).toMatchObject({ result: 7 });
});

test("a signal returns from a Promise.all that has failed", async () => {
  const { ann, answer, pending } = await begun("retrying");
  await pending();
  await ann.tell({ value: 7 });
  await answer("ask", 404);
  await answer("ask");
  expect(await ann.find()).toMatchObject({ result: 7 });
});

test("hundreds of signals in one Promise.all fit a call's fuel", async () => {
  const { service, ann } = await begun("voting", "400");
  await service.advance({ ms: 0 });
  for (let value = 0; value < 400; value++) await ann.tell({ value });
  await service.advance({ seconds: 5 });
  expect([await ann.find(), await service.logs()]).toMatchObject([{ result: 400 }, []]);
});

test("a look-up fails rather than deny a run of another workflow", async () => {
  const { ann } = await begun("deaf");
  await expect(ann.find_other()).rejects.toThrow('cx.findRun(random, "it"): a run of scripted has this id');
  expect(await ann.find_any()).toMatchObject({ status: "waiting" });
});

test("handlers get their signals, with `always` even after a race", async () => {
  const { service, ann, answer } = await begun("flagging");
  await service.advance({ seconds: 2 });
  await ann.tell({ value: 1 });
  await answer("charge").then(() => answer("charge"));
  await ann.tell({ value: 2 });
  await answer("charge");
  expect(await ann.find()).toMatchObject({ result: [1, 2] });
});

test("a callback that is awaited later has seen its signal, and a new round gets one that no code has", async () => {
  const { service, ann, answer } = await begun("prefetching");
  for (const value of [1, 2]) await ann.tell({ value });
  await answer("ask");
  expect(await ann.find()).toMatchObject({ result: [1, 2] });
  await ann.begin({ name: "forgetting", again: true });
  await ann.tell({ value: 3 });
  await answer("remind");
  await answer("mail");
  expect(await service.logs()).toEqual(['run "it" has ended without taking the signal number']);
});

test("a repeated signal starts no run, although the first came with a start", async () => {
  const { service, ann, answer, pending } = await begun("digest");
  await ann.begin({ name: "digest", again: true });
  for (let left = 2; left > 0; left--) await ann.tell({ value: 1 }).then(() => service.advance({ seconds: 1 }));
  await answer("mail/1");
  expect(await pending()).toEqual([]);
});

test("runs follow each other for as long as they take their tasks", async () => {
  for (const [name, paths] of Object.entries({ digest: ["mail/1", "mail/2", "mail/3"], deaf: ["mail", "mail"] })) {
    const { ann, answer } = await begun(name);
    for (const value of [1, 2, 3]) await ann.begin({ name, again: true }).then(() => ann.tell({ value }));
    for (const path of paths) await answer(path);
    expect(await ann.find()).toMatchObject({ status: "done" });
  }
});

test("a signal wins a race that is awaited only later", async () => {
  const { service, ann } = await begun("timely");
  await ann.tell({ value: 7 });
  await service.advance({ minutes: 3 });
  expect(await ann.find()).toMatchObject({ result: 7 });
});

test("a listener that nobody awaits gets each signal", async () => {
  const { service, ann } = await begun("pausing");
  for (const value of [1, 2, 3]) await ann.tell({ value });
  await service.advance({ seconds: 1 });
  expect(await ann.notes()).toEqual(["1", "2", "3"]);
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
