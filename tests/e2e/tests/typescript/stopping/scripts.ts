// The workflows of rules.test.ts.

import pLimit from "p-limit";
import pTimeout from "p-timeout";
import { refuse, t } from "replicator";
import { type WorkflowContext, signal, workflow } from "replicator/workflows";

import { MINUTE_MS, SERVER, note, number, post } from "./effects";
import { signals } from "./signals";

const nap = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const range = (count: string) => Array.from({ length: Number(count) }, (_, at) => at);
const mail = (to: number) =>
  post(`mail/${to}`).catch((error) => error.message === "status 404" || Promise.reject(error));
const child = (cx: WorkflowContext, name: string, text = "", options = {}) => cx.run(scripted, { name, text }, options);

/** One signal for each voter. */
export const voters = range("60").map((at) => signal(`vote${at}`, t.int));

/** Ways to wait for a signal for at most a second. Each returns a function for one attempt. */
export const races: Record<string, (next: () => Promise<number>) => () => Promise<unknown>> = {
  plain: (next) => () => Promise.race([next(), nap(1_000)]),
  helper: (next) => () => Promise.race([(async () => 0 + (await next()))(), nap(1_000)]),
  nested: (next) => () => Promise.any([Promise.all([next().then(Number)]).then(([one]) => one), nap(1_000)]),
  handled: (next) => () => {
    const promise = next();
    promise.catch(() => {});
    return Promise.race([promise, nap(1_000)]);
  },
  reused(next) {
    const once = (async () => next())();
    return () => Promise.race([once, nap(1_000)]);
  },
  polled(next) {
    const once = next();
    return () => nap(1_000).then(() => Promise.race([once, undefined]));
  },
  generator(next) {
    const values = async function* () {
      yield await next();
    };
    return () => Promise.race([values().next(), nap(1_000)]).then((step) => step?.value);
  },
  pTimeout: (next) => () => pTimeout(next(), { milliseconds: 1_000, message: false }),
};

/** Races in which something that nobody awaits gets the signal, as a handler would. */
export const racesByHand: typeof races = {
  abandoned: (next) => () => {
    next();
    return Promise.race([next(), nap(1_000)]);
  },
  byHand: (next) => () =>
    new Promise((resolve) => {
      const timeout = setTimeout(resolve, 1_000);
      const finish = (value) => [clearTimeout(timeout), resolve(value)];
      next().then((value) => finish(value));
    }),
  deferred: (next) => () => {
    const result = Promise.withResolvers();
    setTimeout(result.resolve, 1_000);
    next().then((value) => result.resolve(value));
    return result.promise;
  },
  observed: (next) => () => {
    const promise = next();
    promise.then(() => clearTimeout(0));
    return Promise.race([promise, nap(1_000)]);
  },
  guarded: (next) => () =>
    new Promise((resolve) => {
      let isOver = false;
      setTimeout(() => resolve(void (isOver = true)), 1_000);
      next().then((value) => isOver || resolve(value));
    }),
};

export const mistakes: Record<string, (cx: WorkflowContext) => unknown> = {
  "cx.sleep() has got 2 arguments": (cx) => cx.sleep(1, { signal: 1 }),
  "has no option timeoutMs": (cx) => child(cx, "paying", "", { timeoutMs: 1 }),
  "has no argument txet": (cx) => cx.start(scripted, { name: "paying", txet: "" }),
  "needs an `id`": (cx) => cx.start(scripted, { name: "paying" }, { again: true }),
  "cx.undo() takes a function": (cx) => cx.undo(Promise.resolve()),
  "there is no cx.isCancelled": (cx) => cx.isCancelled,
  "a workflow is no timer": (cx) => cx.every(1, scripted, {}),
  'the run "it" hasn\'t ended': (cx) => child(cx, "paying", "", { id: "it" }),
  "no option atmostOnce": () => fetch(SERVER, { atmostOnce: true }).catch(String),
  "Nothing awaits this branch": (cx) => [cx.sleep(0).then(() => refuse("fraud")), cx.sleep(1)][1],
  "a clean-up has failed: Refusal": (cx) => cx.atEnd(() => refuse("no")),
  "a clean-up waits for the stopped code"(cx) {
    const limit = pLimit(1);
    limit(() => cx.sleep(1));
    cx.atEnd(() => limit(() => post("undo")));
  },
};

const scripts: Record<string, (cx: WorkflowContext, text: string) => unknown> = {
  async paying(cx) {
    cx.undo(() => note("freed"));
    await post("pay");
    cx.undo(() => post("refund"));
    await post("ship");
    await post("mail");
  },
  nested: (cx, depth) => (depth ? child(cx, "nested", depth.slice(1)) : child(cx, "paying")),
  deadline: (cx) => Promise.race([child(cx, "paying"), cx.sleep(1_000)]),
  async partial(cx) {
    const result = child(cx, "paying", "", { id: "part" });
    cx.start(scripted, { name: "listening" }, { id: "other" });
    cx.cancelRun("part");
    return result.catch((error) => error.name);
  },
  async locked(cx) {
    const lock = Promise.withResolvers();
    cx.atEnd(() => cx.sleep(1).then(() => post("last")));
    cx.atEnd(lock.resolve);
    await Promise.all([cx.sleep(MINUTE_MS), lock.promise.then(() => post("mail"))]);
  },
  async listening(cx, text) {
    cx.atEnd(() => post("unlock"));
    note(`${text} ${await cx.waitFor(number)}`);
  },
  async racing(cx, way) {
    const attempt = (races[way] ?? racesByHand[way])(() => cx.waitFor(number));
    for (;;) {
      const value = await attempt();
      if (value) return [value, (await cx.waitFor(number, { timeoutMs: 0 })) ?? null];
      await post("remind");
    }
  },
  async pausing(cx) {
    await new Promise((resolve) => {
      const listen = async () => {
        for (;;) resolve(note(await cx.waitFor(number)));
      };
      listen();
    });
    await cx.sleep(MINUTE_MS);
  },
  async flagging(cx) {
    const [values, { waitFor }] = [[], Object.freeze(cx)];
    const handle = (value) => values.push(value);
    await Promise.race([waitFor(number, { always: true }).then(handle), cx.sleep(1)]);
    await post("charge");
    waitFor(number).then(handle);
    await post("charge").then(() => post("charge"));
    return values;
  },
  async prefetching(cx) {
    const first = (async () => await cx.waitFor(number))();
    first.catch(String);
    await post("ask");
    return [await first, await cx.waitFor(number)];
  },
  async forgetting(cx) {
    cx.waitFor(number);
    await post("remind");
    cx.start(scripted, { name: "deaf" }, { id: cx.runId });
  },
  racingAtEnd: (cx, way) => cx.atEnd(() => scripts.racing(cx, way)),
  async timely(cx) {
    const answer = Promise.race([cx.waitFor(number), cx.sleep(MINUTE_MS)]);
    await cx.sleep(2 * MINUTE_MS);
    return answer;
  },
  async subscribing(cx, handler) {
    let hasLeft = false;
    const left = cx.waitFor(number).then(() => void (hasLeft = handler ? !note("left") : true));
    await Promise.race([left, cx.sleep(1)]);
    while (!hasLeft) await post("charge");
  },
  async counting(cx, way) {
    let count = 0;
    const next = () => cx.waitFor(number).then((value) => (count++, way === "returns" ? value : undefined));
    for (let value; !value; note(`${value} ${count}`)) {
      value = await Promise.race([next(), cx.sleep(1_000)]);
      await post("reply");
    }
  },
  async pairing(cx, count) {
    for (const at of range(count)) note([at, await Promise.all([cx.waitFor(number), cx.waitFor(number)])]);
  },
  async undoingFirst(cx) {
    const booking = post("book");
    cx.undo(() => booking.then(() => post("refund")));
    await booking;
  },
  async staggered(cx, count) {
    return (await Promise.all(range(count).map((at) => cx.sleep(10 * at).then(() => cx.waitFor(number))))).length;
  },
  async holding(cx) {
    cx.undo(async () => note(await cx.waitFor(number, { timeoutMs: 1_000 })));
    await Promise.all([cx.waitFor(number), cx.sleep(MINUTE_MS)]);
  },
  async holdingTwo(cx, reaction) {
    let payment: number | undefined;
    cx.undo(async () => note(`${await cx.waitFor(number, { timeoutMs: 1_000 })} and ${payment}`));
    const refund = (paid: number) => cx.undo(() => note(`refund ${paid}`));
    const reacted = cx.waitFor(signals.a).then((paid) => (reaction === "undo" ? refund(paid) : void (payment = paid)));
    await Promise.all([reacted, cx.waitFor(number), cx.sleep(MINUTE_MS)]);
  },
  async refunding(cx) {
    const reacted = cx.waitFor(number).then((paid) => cx.undo(() => note(`refund ${paid}`)));
    await cx.sleep(1_000);
    cx.undo(async () => note(`${await cx.waitFor(number, { timeoutMs: 1_000 })}`));
    await Promise.all([reacted, cx.sleep(MINUTE_MS)]);
  },
  async sharing(cx) {
    const shares: number[] = [];
    cx.undo(async () => note(`${await cx.waitFor(number, { timeoutMs: 1_000 })} and ${shares}`));
    await Promise.all([1, 2, 3].map(async () => void shares.push(await cx.waitFor(number))));
  },
  async charging(cx, price) {
    const changed = cx.waitFor(number).then((value) => (price = `${value}`));
    await Promise.race([Promise.all([changed, cx.waitFor(signals.a)]), cx.sleep(MINUTE_MS)]);
    note(price);
    cx.start(scripted, { name: "charging", text: price }, { id: cx.runId });
  },
  async peeking(cx, price) {
    const change = cx.waitFor(number);
    await cx.sleep(MINUTE_MS);
    const text = `${await Promise.race([change, price])}`;
    note(text);
    cx.start(scripted, { name: "peeking", text }, { id: cx.runId });
  },
  async polling(cx, price) {
    const change = cx.waitFor(number);
    for (let polls = 4; polls > 0; polls--) {
      price = `${await Promise.race([change, price])}`;
      await cx.sleep(MINUTE_MS / 4);
    }
    note(price);
    cx.start(scripted, { name: "polling", text: price }, { id: cx.runId });
  },
  async pollingHelper(cx, price) {
    const change = cx.waitFor(number).then((value) => void (price = `${value}`));
    await Promise.race([change, price]);
    await cx.sleep(MINUTE_MS);
    await Promise.race([change, price]);
    note(price);
    cx.start(scripted, { name: "pollingHelper", text: price }, { id: cx.runId });
  },
  async payingTwice(cx) {
    cx.undo(async () => note(await cx.waitFor(number, { timeoutMs: 1_000 })));
    const [deposit, balance] = [cx.waitFor(number), cx.waitFor(number)];
    note(await cx.sleep(1_000).then(() => deposit));
    await cx.sleep(MINUTE_MS).then(() => balance);
  },
  async readingLate(cx) {
    let amount: number | undefined;
    cx.undo(async () => note(`${await cx.waitFor(number, { timeoutMs: 1_000 })} and ${amount}`));
    const paid = cx.waitFor(number);
    await Promise.all([cx.sleep(1_000).then(async () => (amount = await paid)), cx.sleep(MINUTE_MS)]);
  },
  async failingBeside(cx) {
    cx.undo(async () => note(await cx.waitFor(number)));
    await Promise.all([Promise.race([cx.waitFor(number)]), cx.sleep(1_000).then(() => refuse("sold out"))]);
  },
  async payingLate(cx) {
    await Promise.race([cx.waitFor(number).then((paid) => cx.undo(() => note(`refund ${paid}`))), cx.sleep(1_000)]);
    await cx.sleep(MINUTE_MS);
  },
  async watching(cx, always) {
    for (const round of [1, 2]) {
      cx.waitFor(number, { timeoutMs: 1_000, always: Boolean(always) }).then((value) => value ?? note(`missed ${round}`));
      await cx.sleep(2_000);
    }
  },
  async hiding(cx) {
    const attempt = (ms: number) =>
      new Promise((done) => [cx.waitFor(number).then((value) => done(value)), cx.sleep(ms).then(done)]);
    await attempt(1_000);
    note((await Promise.all([attempt(MINUTE_MS), cx.sleep(5_000)]))[0]);
    note(await cx.waitFor(number, { timeoutMs: 5_000 }));
  },
  async storing(cx, count) {
    const votes = range(count).map(() => cx.waitFor(number, { timeoutMs: MINUTE_MS }));
    await cx.sleep(MINUTE_MS);
    return (await Promise.all(votes)).filter(Boolean).length;
  },
  async tallying(cx, count) {
    let votes = 0;
    range(count).forEach(() => cx.waitFor(number).then(() => void votes++));
    await cx.sleep(MINUTE_MS);
    return votes;
  },
  async quorum(cx, count) {
    let votes = 0;
    const countVote = (resolve: (votes: number) => void) => () => ++votes > Number(count) / 2 && resolve(votes);
    const quorum = await new Promise((resolve) => range(count).map(() => cx.waitFor(number).then(countVote(resolve))));
    await cx.sleep(MINUTE_MS);
    return quorum;
  },
  async countersigning(cx, count) {
    const pair = () => Promise.all([cx.waitFor(number), cx.waitFor(signals.a)]);
    await Promise.all(range(count).map(() => Promise.race([pair(), nap(MINUTE_MS)])));
    const queued = await Promise.all(range(count).slice(1).map(() => cx.waitFor(number)));
    return queued.reduce((sum, value) => sum + value);
  },
  async teaming(cx) {
    let teams = 0;
    const team = (at: number) => Promise.all(voters.slice(2 * at, 2 * at + 2).map((own) => cx.waitFor(own)));
    await Promise.all(range("5").map((at) => Promise.race([team(at), nap(MINUTE_MS)]).then((all) => all && teams++)));
    return [teams, await cx.waitFor(voters[8])];
  },
  signingInPairs(cx) {
    const pair = (at: number) => Promise.all(voters.slice(2 * at, 2 * at + 2).map((own) => cx.waitFor(own)));
    const pairs = range("30").map((at) => Promise.race([pair(at), cx.sleep(MINUTE_MS)]));
    return Promise.all(pairs).then((all) => void note(all.filter(Boolean).length));
  },
  async tying(cx) {
    let sum = 0;
    range("2").forEach(() => cx.waitFor(number).then((value) => void (sum += value)));
    await cx.sleep(MINUTE_MS);
    note(sum);
    return await cx.waitFor(number, { timeoutMs: 1_000 });
  },
  async signingInTeams(cx) {
    const teams = range("20").map((at) => Promise.all(voters.slice(3 * at, 3 * at + 3).map((own) => cx.waitFor(own))));
    return (await Promise.race([Promise.all(teams), cx.sleep(MINUTE_MS)])).flat().length;
  },
  async rollCall(cx) {
    const votes: number[] = [];
    await Promise.race([Promise.all(voters.map(async (own) => votes.push(await cx.waitFor(own)))), nap(MINUTE_MS)]);
    return votes.length;
  },
  async reopening(cx) {
    const waits = [number, signals.a].map((signal) => cx.waitFor(signal, { timeoutMs: 5_000 }));
    const both = Promise.all(waits).then(String);
    await Promise.race([both, cx.sleep(1_000)]);
    return [await cx.waitFor(number), await both];
  },
  async choosing(cx) {
    const veto = async () => void ((await cx.waitFor(number)) || refuse("no"));
    await Promise.any([veto(), cx.sleep(1_000)]);
    return cx.waitFor(number);
  },
  interrupted: (cx) => Promise.race([cx.waitFor(number), post("mail"), cx.sleep(MINUTE_MS)]),
  async voting(cx, count) {
    const votes = Promise.all(range(count).map(async () => await cx.waitFor(number)));
    return (await Promise.race([votes, cx.sleep(MINUTE_MS)])).length;
  },
  async retrying(cx) {
    const attempt = () => Promise.all([cx.waitFor(number), post("ask")]);
    return (await attempt().catch(attempt))[0];
  },
  mailing: (cx, count) => Promise.all(range(count).map((at) => mail(at).then(() => note(at)))),
  mailingByChildren: (cx, count) => Promise.all(range(count).map((at) => child(cx, "deaf").then(() => note(at)))),
  async booking(cx) {
    await post("pay");
    await Promise.all([post("flight"), post("hotel")]);
    cx.undo(() => note("undone"));
    await cx.sleep(MINUTE_MS);
  },
  async throwing(cx, way) {
    await fetch(SERVER, { method: "POST", atMostOnce: way === "once" });
    throw new Error("a bug");
  },
  deaf: () => post("mail"),
  digest: (cx) => cx.waitFor(number).then((value) => post(`mail/${value}`)),
  wide: () => Promise.race(Array.from({ length: 210 }, () => fetch(SERVER))).then(({ status }) => status),
  mistaken: (cx, which) => mistakes[which](cx),
};

export const Script = { name: t.string, text: t.string.optional() };
export const scripted = workflow(Script, t.json, async (cx, { name, text }) => (await scripts[name](cx, text)) ?? null);
