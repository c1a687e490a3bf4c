// A plain `cx.waitFor` must be all that a run waits for. `cx.peek` and `always` may be open beside other waits.

import { expect, start, test } from "replicator/test";

import app from "./app";
import { begun } from "./begun";
import { others, races } from "./racing";

const RULE = "racing.ts:25: cx.waitFor number must be all that the run waits for";
const UNREAD = 'run "it" has ended without taking the signal number';

for (const way of Object.keys(races)) {
  test(`a cx.waitFor fails in the step that begins its race, with its line and the remedies: ${way}`, async () => {
    const { ann, pending } = await begun("racing", `waitFor ${way}`);
    const error = String(await pending().catch((error) => error));
    for (const part of [`step 1: ${RULE}`, "cx.peek", "timeoutMs", "{ always: true }"]) expect(error).toContain(part);
    expect(await ann.notes()).toEqual([]);
  });

  test(`a signal between two races reaches the cx.peek of the second: ${way}`, async () => {
    const { service, ann, answer, pending } = await begun("racing", `peek ${way}`);
    await service.advance({ seconds: 2 });
    await ann.tell({ value: 7 });
    await service.advance({ seconds: 1 });
    await service.swap();
    await answer("remind");
    await service.advance({ seconds: 1 });
    expect([await pending(), (await ann.find()).result, await service.logs()]).toEqual([[], 7, []]);
  });
}

for (const other of Object.keys(others)) {
  test(`a cx.waitFor fails beside ${other}, and its step sends nothing`, async () => {
    const { pending } = await begun("beside", other);
    await expect(pending()).rejects.toThrow(`${RULE}, but the run also waits for ${other}.`);
    expect(await pending()).toEqual([]);
  });
}

for (const [status, approvers] of Object.entries({ done: ["finance", "legal"], refused: ["legal"] })) {
  test(`the guide's contract is ${status} after the approval of ${approvers.join(" and ")}`, async () => {
    const service = start(app);
    await service.anonymous.begin_contract();
    for (const by of approvers) await service.anonymous.approve({ by });
    await service.advance({ hours: status === "done" ? 0 : 25 });
    expect([await service.runs(), await service.logs()]).toMatchObject([[{ status }], []]);
  });
}

test("a cx.waitFor fails in a race of a clean-up", async () => {
  await expect((await begun("besideAtEnd")).pending()).rejects.toThrow(RULE);
});

test("a cx.waitFor fails beside the loser of an earlier race", async () => {
  await expect((await begun("afterRace")).answer("ask")).rejects.toThrow(`${RULE}, but the run also waits for cx.sleep`);
});

test("the timeout of an answered request is no other wait", async () => {
  const { service, ann, answer } = await begun("afterRequest");
  await answer("");
  await ann.tell({ value: 7 });
  await service.advance({ ms: 0 });
  expect(await ann.find()).toMatchObject({ result: 7 });
});

for (const [way, notes] of Object.entries({ braces: [], arrow: [], recording: ["left"] })) {
  test(`the callback of a cx.peek runs after a lost race, so nobody is charged after leaving: ${way}`, async () => {
    const { service, ann, answer, pending } = await begun("subscribing", way);
    await service.advance({ seconds: 2 });
    await ann.tell({ value: 1 });
    await service.swap();
    await answer("charge");
    expect([await pending(), (await ann.find()).status]).toEqual([[], "done"]);
    expect([await ann.notes(), await service.logs()]).toEqual([notes, []]);
  });
}

/** Begins a race with one call, optionally gives it a signal, and swaps to a version with another call. */
async function changed(calls: string, value?: number) {
  const { service, ann } = await begun("changing", calls);
  if (value) await ann.tell({ value });
  await service.advance({ seconds: 2 });
  await service.swap();
  return { service, ann };
}

test("a new version may peek where the run has begun a cx.waitFor, and a signal that it has taken stays taken", async () => {
  const open = await changed("always peek");
  await open.ann.tell({ value: 7 });
  await open.service.advance({ minutes: 2 });
  expect(await open.ann.find()).toMatchObject({ result: [7, 7] });
  const past = await changed("always peek", 7);
  await past.service.advance({ minutes: 2 });
  expect(await past.ann.find()).toMatchObject({ result: [7, null] });
});

test("a new version can't take a signal where the run has peeked", async () => {
  const { service } = await changed("peek always", 7);
  await expect(service.advance({ minutes: 2 })).rejects.toThrow('where the run did "cx.peek number"');
});

test("a rollback can't take a signal that the new version has peeked at", async () => {
  const { service, ann } = await changed("always peek");
  await ann.tell({ value: 7 });
  await service.advance({ ms: 0 });
  // This starts no run, and only selects the first version again.
  await ann.begin({ name: "changing" });
  await expect(service.advance({ minutes: 2 })).rejects.toThrow("where the run has only peeked");
});

test("a cx.waitFor that a new version leaves in a race takes no signal, and its run can be cancelled", async () => {
  const { service, ann } = await changed("always waitFor");
  await ann.tell({ value: 7 });
  await expect(service.advance({ ms: 0 })).rejects.toThrow(RULE);
  await ann.cancel();
  await service.advance({ seconds: 2 });
  expect([(await ann.find()).status, await ann.notes()]).toEqual(["cancelled", ["undo 7"]]);
});

test("cx.peek gets the oldest value until a cx.waitFor takes it, and can time out", async () => {
  const { service, ann, pending } = await begun("peekingThenTaking");
  await pending();
  expect(await service.runs()).toMatchObject([{ waits: ["cx.peek number"] }]);
  for (const value of [5, 7]) await ann.tell({ value });
  await service.advance({ seconds: 2 });
  expect([(await ann.find()).result, await service.logs()]).toEqual([[5, 5, 5, 7, null], []]);
});

test("the log names a second value that no cx.peek has got", async () => {
  const { service, ann, answer } = await begun("peekingOnce");
  for (const value of [5, 7]) await ann.tell({ value });
  await answer("mail/5");
  expect(await service.logs()).toEqual([UNREAD]);
});

test("the log doesn't name a signal that an earlier round has peeked at", async () => {
  const { service, ann, answer } = await begun("peekingForRound");
  await ann.tell({ value: 7 });
  await answer("mail");
  expect([(await ann.find()).status, await service.logs()]).toEqual(["done", []]);
  expect(await service.sql`select * from rsm_messages`).toEqual([]);
});

for (const way of ["won", "lost at once", "lost later"])
  test(`a run can't leave a signal to the next run after a cx.peek that has ${way}`, async () => {
    const { service, ann, answer, pending } = await begun("peekingAgain", way);
    if (way === "lost later") await service.advance({ minutes: 2 });
    await ann.enqueue({ name: "peekingAgain", text: way, values: [7] });
    expect(String(await answer("bye").catch((error) => error))).toContain("the run leaves the signal number queued");
    await service.swap();
    await service.advance({ minutes: 2 });
    expect([await pending(), await ann.find()]).toMatchObject([[], { status: "done", result: 7 }]);
  });

test("a signal that was peeked at before a start doesn't reach the next run", async () => {
  const { service, ann, answer, pending } = await begun("peekingOnce");
  await ann.tell({ value: 7 });
  await service.advance({ seconds: 1 });
  await ann.enqueue({ name: "peekingOnce", values: [8] });
  for (const value of [7, 8]) await answer(`mail/${value}`);
  expect([await pending(), (await ann.find()).status, await service.logs()]).toEqual([[], "done", []]);
});

test("a start that needed no further run doesn't pass an old signal on to a later one", async () => {
  const { service, ann, answer, pending } = await begun("approving", "first");
  await ann.begin({ name: "approving", text: "first", again: true });
  await service.advance({ seconds: 1 });
  for (const value of [1, 2]) await ann.tell({ value });
  await service.advance({ seconds: 1 });
  await ann.begin({ name: "approving", text: "second", again: true });
  await service.advance({ seconds: 1 });
  await answer("bye");
  await service.advance({ seconds: 1 });
  expect([await ann.notes(), await pending(), await service.logs()]).toEqual([["first 1"], [], [UNREAD]]);
  await ann.tell({ value: 3 });
  await service.advance({ seconds: 1 });
  expect(await ann.notes()).toEqual(["first 1", "second 3"]);
});

test("each further run has the arguments of the start whose signal it gets", async () => {
  const { service, ann, answer, pending } = await begun("mailingOne", "ann");
  await ann.tell({ value: 1 });
  for (const [text, value] of [["bob", 2], ["idle"], ["cy", 3], ["dee", 4], ["idle"]] as const) {
    await service.advance({ seconds: 1 });
    await ann.enqueue({ name: "mailingOne", text, values: value ? [value] : [] });
  }
  for (const path of ["ann/1", "bob/2", "cy/3", "dee/4"]) await answer(path);
  expect([await pending(), (await ann.find()).status, await service.logs()]).toEqual([[], "done", []]);
  expect(await service.sql`select * from rsm_messages`).toEqual([]);
});

test("a run that takes none of its inherited signals passes them on to no later start", async () => {
  const { service, ann, answer, pending } = await begun("checking");
  await ann.enqueue({ name: "checking", values: [2] });
  await answer("check");
  await service.advance({ seconds: 1 });
  await ann.enqueue({ name: "mailingOne", text: "third", values: [3] });
  for (const path of ["check", "third/3"]) await answer(path);
  expect([await pending(), await service.logs()]).toEqual([[], [UNREAD]]);
});

test("a start with several signals gets one run, which leaves the next start's signal alone", async () => {
  const { service, ann, answer, pending } = await begun("checking");
  await ann.enqueue({ name: "mailingOne", text: "ann", values: [1, 2] });
  await ann.enqueue({ name: "mailingOne", text: "bob", values: [3] });
  for (const path of ["check", "ann/1", "bob/3"]) await answer(path);
  expect([await pending(), await service.logs()]).toEqual([[], [UNREAD]]);
});

test("a clean-up takes all signals but those of the starts after the stop", async () => {
  const { service, ann, answer, pending } = await begun("draining", "old");
  await ann.tell({ value: 1 });
  await service.advance({ seconds: 1 });
  await ann.cancel();
  for (const value of [2, 3]) await ann.enqueue({ name: "mailingOne", text: `new${value}`, values: [value] });
  await service.advance({ seconds: 5 });
  await ann.tell({ value: 4 });
  for (const path of ["new2/2", "new3/3"]) await answer(path);
  expect([await ann.notes(), await pending(), await service.logs()]).toEqual([["old drops 1", "old ends with 4"], [], []]);
});

test("a parent's cancellation drops the earlier starts with its child's id, and no later start", async () => {
  const { service, ann, answer, pending } = await begun("parenting", "discarding");
  await service.advance({ seconds: 2 });
  await ann.enqueue({ id: "child", name: "mailingOne", text: "early", values: [1] });
  await ann.cancel();
  await ann.enqueue({ id: "child", name: "mailingOne", text: "late", values: [2] });
  await service.advance({ seconds: 10 });
  await answer("late/2");
  expect([await ann.notes(), await pending()]).toEqual([["child drops 1"], []]);
});

test("a clean-up doesn't get the signal of a start right after its parent's cancellation", async () => {
  const { service, ann, answer } = await begun("parenting", "discarding");
  await service.advance({ seconds: 2 });
  await ann.cancel();
  await ann.enqueue({ id: "child", name: "mailingOne", text: "late", values: [2] });
  await service.advance({ seconds: 10 });
  await answer("late/2");
  expect(await ann.notes()).toEqual(["child drops undefined"]);
});

test("a parent's stop drops no start that waits for a child that has returned", async () => {
  const { service, ann, answer } = await begun("parenting", "ignoring");
  await service.advance({ seconds: 2 });
  await ann.enqueue({ id: "child", name: "mailingOne", text: "next", values: [1] });
  await ann.cancel();
  await service.advance({ seconds: 2 });
  for (const path of ["bye", "next/1"]) await answer(path);
});

test("a clean-up gets the signal of a start that a second cancellation has dropped", async () => {
  const { service, ann, pending } = await begun("discarding", "old");
  await service.advance({ seconds: 1 });
  await ann.cancel();
  await service.advance({ seconds: 1 });
  await ann.enqueue({ name: "mailingOne", text: "new", values: [1] });
  await ann.cancel();
  await service.advance({ seconds: 10 });
  expect([await ann.notes(), await pending()]).toEqual([["old drops 1"], []]);
});

test("a further run may peek at its own start's signal", async () => {
  const { service, ann, answer, pending } = await begun("checking");
  for (const value of [1, 2]) await ann.enqueue({ name: "peekingOnce", values: [value] });
  for (const path of ["check", "mail/1", "mail/2"]) await answer(path);
  expect([await pending(), await service.logs()]).toEqual([[], []]);
});

test("900 starts get their runs in turn with the default fuel", async () => {
  const { ann, answer } = await begun("checking");
  for (let value = 0; value < 900; value++) await ann.enqueue({ name: "digest", values: [value] });
  for (const path of ["check", "mail/0", "mail/1"]) await answer(path);
});

test("a stopped run doesn't pass on a signal that it has inherited and never taken", async () => {
  const { service, ann, answer } = await begun("ignoring", "first");
  await service.advance({ seconds: 1 });
  await ann.enqueue({ name: "ignoring", text: "second", values: [2] });
  await answer("bye");
  await service.advance({ seconds: 1 });
  await ann.begin({ name: "approving", text: "third", again: true });
  await answer("bye");
  await service.advance({ seconds: 1 });
  expect([await ann.notes(), await service.logs()]).toEqual([[], [UNREAD]]);
});

test("each open cx.peek gets a signal before a handler takes it", async () => {
  const { service, ann } = await begun("peekingBesideHandler");
  await ann.tell({ value: 7 });
  await service.advance({ ms: 0 });
  expect(await ann.find()).toMatchObject({ result: [7, 7, 7] });
});

test("a clean-up takes the signal that the stopped function has peeked at", async () => {
  const { service, ann } = await begun("holding");
  await ann.tell({ value: 7 });
  await service.advance({ seconds: 5 });
  expect([await ann.notes(), await service.logs()]).toEqual([["7"], []]);
});

test("of several handlers, those of the newest step take signals first, and one that has lost its race last", async () => {
  const { service, ann } = await begun("handling");
  await service.advance({ seconds: 2 });
  for (const value of [1, 2, 3]) await ann.tell({ value });
  await service.advance({ ms: 0 });
  expect(await ann.notes()).toEqual(["first 1", "second 2", "oldest 3"]);
});

test("a handler that nobody awaits gets each signal", async () => {
  const { service, ann } = await begun("pausing");
  for (const value of [1, 2, 3]) await ann.tell({ value });
  await service.advance({ seconds: 1 });
  expect(await ann.notes()).toEqual(["1", "2", "3"]);
});

test("a signal outlasts a Promise.all that has failed", async () => {
  const { ann, answer, pending } = await begun("retrying");
  await pending();
  await ann.tell({ value: 7 });
  await answer("ask", 404);
  await answer("ask");
  expect(await ann.find()).toMatchObject({ result: 7 });
});

test("a signal ends the function during a request", async () => {
  const { ann, answer, pending } = await begun("interrupted");
  await pending();
  await ann.tell({ value: 7 });
  await answer("mail");
  expect(await ann.find()).toMatchObject({ result: 7 });
});

test("60 voters in teams finish a second round within the default fuel, and without a log line", async () => {
  const { service, ann } = await begun("signingInTeams");
  const isLate = (voter: number) => voter >= 30 && voter % 3 === 0;
  for (const late of [false, true]) {
    for (let voter = 0; voter < 60; voter++) if (isLate(voter) === late) await ann.vote({ voter });
    await service.advance({ seconds: 70 });
  }
  expect([await ann.notes(), (await ann.find()).status, await service.logs()]).toEqual([["10", "20"], "done", []]);
});

test("100 Promise.all at once get a burst of signals within the default fuel, and without a log line", async () => {
  const { service, ann } = await begun("countersigning", "100");
  for (let voter = 0; voter < 60; voter++) await ann.vote({ voter });
  await ann.tell({ value: 1 });
  await service.advance({ seconds: 5 });
  expect([await ann.find(), await service.logs()]).toMatchObject([{ result: 100 }, []]);
});

test("300 Promise.all in turn take a burst of signals within the default fuel, and without a log line", async () => {
  const { service, ann } = await begun("pairing", "300");
  for (let value = 0; value < 600; value++) await ann.tell({ value });
  await service.advance({ seconds: 10 });
  expect([(await ann.notes()).at(-1), (await ann.find()).status, await service.logs()]).toEqual(["299,598,599", "done", []]);
});

test("hundreds of handlers in one Promise.all fit the default fuel", async () => {
  const { service, ann } = await begun("voting", "400");
  await service.advance({ ms: 0 });
  for (let value = 0; value < 400; value++) await ann.tell({ value });
  await service.advance({ seconds: 5 });
  expect([await ann.find(), await service.logs()]).toMatchObject([{ result: 400 }, []]);
});

test("a signal costs one replay, however many waits have lost their races", async () => {
  const { service, ann } = await begun("counted");
  await service.advance({ minutes: 2 });
  const sends = [() => ann.tell({ value: 7 }), ...Array.from({ length: 60 }, (_, voter) => () => ann.vote({ voter }))];
  for (const send of sends) {
    const before = await ann.executions();
    await send();
    await service.advance({ seconds: 2 });
    expect(await ann.executions()).toBe(before + 1);
  }
  expect([(await ann.notes()).length, (await ann.find()).status]).toEqual([60, "done"]);
});
