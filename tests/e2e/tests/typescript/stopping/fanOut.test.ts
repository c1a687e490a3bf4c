// Runs with many children or requests at once, and requests that are withdrawn or sent again.

import { expect, start, test } from "replicator/test";

import app from "./app";

async function begun(name: string, text?: string) {
  const service = start(app);
  await service.anonymous.begin({ name, text });
  return { service, ann: service.anonymous, requests: await service.fetches() };
}

for (const name of ["mailing", "mailingByChildren"]) {
  test(`${name}: results wait for each other, for at most a delay, and keep their order`, async () => {
    const { service, ann, requests } = await begun(name, "120");
    const [early, late] = [requests.slice(110).reverse(), requests.slice(0, 110)];
    for (const request of early) await request.answer();
    expect(await ann.notes()).toEqual(["119"]);
    await service.swap();
    await service.advance({ seconds: 1 });
    expect(await ann.notes()).toEqual(early.map((_, at) => `${119 - at}`));
    for (const request of late) await request.answer();
    await service.advance({ ms: 0 });
    expect([(await ann.notes()).length, (await ann.find()).status]).toEqual([120, "done"]);
  });
}

for (const isInBatch of [false, true]) {
  test(`a step that throws holds up only its batch, and its request is sent again: ${isInBatch}`, async () => {
    const { service, ann, requests } = await begun("mailing", "60");
    // A step handles the status 404, so further failures are batched.
    const statusOf = (at: number) => (at === 5 ? 401 : at === 2 && isInBatch ? 404 : 200);
    for (const [at, request] of requests.entries()) await request.answer({ status: statusOf(at) }).catch(String);
    await service.advance({ seconds: 2 }).catch(String);
    expect((await ann.notes()).length).toBe(isInBatch ? 3 : 59);
    for (let minute = 0; minute < 4; minute++) await service.advance({ minutes: 1 }).catch(String);
    const [again, ...others] = await service.fetches();
    expect([(await ann.notes()).length, again.url, others]).toEqual([59, requests[5].url, []]);
    expect(again.headers["idempotency-key"]).toBe(requests[5].headers["idempotency-key"]);
    await again.answer();
    expect(await ann.find()).toMatchObject({ status: "done" });
  });
}

test("a rejected request is sent again with its key, after pauses that double", async () => {
  const { service, ann, requests } = await begun("paying");
  const [keys, pauses] = [new Set(), []];
  for (let [request] = requests; pauses.length < 3; [request] = await service.fetches()) {
    keys.add(request.headers["idempotency-key"]);
    await expect(request.answer({ status: 401 })).rejects.toThrow("status 401");
    let minutes = 0;
    for (; (await service.fetches()).length === 0 && minutes < 20; minutes++)
      await service.advance({ minutes: 1 }).catch(String);
    pauses.push(minutes);
  }
  expect([pauses, keys.size, keys.has(undefined)]).toEqual([[1, 3, 7], 1, false]);
  await (await service.fetches())[0].answer();
  expect([(await service.fetches())[0].url, await ann.notes()]).toEqual(["https://a.example/ship", []]);
});

for (const status of [200, 400, 501, 504]) {
  test(`a failing step repeats no request that may have had an effect: ${status}`, async () => {
    const { service, requests } = await begun("throwing");
    await expect(requests[0].answer({ status })).rejects.toThrow("a bug");
    for (let hour = 0; hour < 5; hour++) await service.advance({ hours: 1 }).catch(String);
    expect(await service.fetches()).toEqual([]);
  });
}

test("a cancelled run drops its withdrawn requests, and names a missing undo once for all runs", async () => {
  const { service, ann } = await begun("deaf");
  await (await service.fetches())[0].answer();
  for (const name of ["mailing", "mailing", "mailingByChildren"]) {
    await ann.begin({ name, text: "60", again: true });
    const requests = await service.fetches();
    await ann.cancel();
    await service.advance({ ms: 0 });
    for (const [at, request] of requests.entries())
      await (at < 3 ? request.answer() : request.fail("withdrawn", { mayHaveArrived: false }));
    await service.advance({ seconds: 1 });
    expect(await ann.find()).toMatchObject({ status: "cancelled" });
  }
  const logs = await service.logs();
  expect(logs.filter((line) => /has no cx.undo\(\) right after POST|thrown|failed/.test(line))).toHaveLength(1);
  expect(await ann.notes()).toHaveLength(9);
});

test("an undo after Promise.all covers all of its requests, but not an earlier one", async () => {
  const { service, ann, requests } = await begun("booking");
  await requests[0].answer();
  for (const request of await service.fetches()) await request.answer();
  await ann.cancel();
  await service.advance({ ms: 0 });
  expect(await service.logs()).toEqual(['run "it" has no cx.undo() right after POST https://a.example/pay']);
});
