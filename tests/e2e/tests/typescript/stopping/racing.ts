// The workflows of racing.test.ts, which wait for signals beside other things.

import pTimeout from "p-timeout";
import { refuse, t } from "replicator";
import { type WorkflowContext, signal } from "replicator/workflows";

import { MINUTE_MS, SERVER, note, number, post } from "./effects";
import { scripted } from "./scripts";
import { signals } from "./signals";

const nap = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const range = (count: number | string) => Array.from({ length: Number(count) }, (_, at) => at);
const nextRound = (cx: WorkflowContext, name: string, text?: string) =>
  void cx.start(scripted, { name, text }, { id: cx.runId });

/** One signal for each voter. */
export const voters = range(60).map((at) => signal(`vote${at}`, t.int));
/** How often the function of `counted` has been executed or replayed. */
export let executions = 0;
/** The request `begin` sets the flag and a swap resets it, so it stands for a change of the source. */
export const version = { isFirst: false };

/** The ways to wait for the signal `number`. The build can't see a plain `waitFor` through this helper. */
const waits: Record<string, (cx: WorkflowContext) => Promise<number>> = {
  waitFor: (cx) => cx.waitFor(number), // racing.test.ts expects this line in errors.
  always: (cx) => cx.waitFor(number, { always: true }),
  peek: (cx) => cx.peek(number),
};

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
  aborted: (next) => () =>
    Promise.race([next(), new Promise((resolve) => AbortSignal.timeout(1_000).addEventListener("abort", () => resolve(0)))]),
};

/** What a run may wait for beside a signal, by its name in the error. */
export const others: Record<string, (cx: WorkflowContext) => Promise<unknown>> = {
  "cx.sleep": (cx) => cx.sleep(1),
  [`POST ${SERVER}pay`]: () => post("pay"),
  [`GET ${SERVER}`]: () => fetch(SERVER),
  "cx.run part": (cx) => cx.run(scripted, { name: "deaf" }, { id: "part" }),
  "cx.waitFor a": (cx) => cx.waitFor(signals.a, { always: true }),
  "cx.waitFor number": waits.waitFor,
  "cx.peek number": waits.peek,
};

export const racing: Record<string, (cx: WorkflowContext, text: string) => unknown> = {
  async racing(cx, text) {
    const [call, way] = text.split(" ");
    const attempt = races[way](() => waits[call](cx));
    for (note("begun"); ; await post("remind")) {
      const value = await attempt();
      if (value) return value;
    }
  },
  beside: (cx, other) => Promise.all([waits.waitFor(cx), others[other](cx)]),
  besideAtEnd: (cx) => cx.atEnd(() => racing.beside(cx, "cx.sleep")),
  afterRace: (cx) => Promise.race([post("ask"), cx.sleep(MINUTE_MS)]).then(() => waits.waitFor(cx)),
  afterRequest: (cx) => fetch(SERVER, { signal: AbortSignal.timeout(MINUTE_MS) }).then(() => waits.waitFor(cx)),
  async subscribing(cx, way) {
    let hasLeft = false;
    const callbacks = {
      braces: () => void (hasLeft = true),
      arrow: () => (hasLeft = true),
      recording: () => void [(hasLeft = true), note("left")],
    };
    await Promise.race([cx.peek(number).then(callbacks[way]), cx.sleep(1)]);
    while (!hasLeft) await post("charge");
  },
  async changing(cx, text) {
    const [first, second] = text.split(" ");
    cx.undo(async () => note(`undo ${await cx.waitFor(number, { timeoutMs: 1 })}`));
    await cx.sleep(1);
    const [value] = await Promise.all([waits[version.isFirst ? first : second](cx), cx.sleep(MINUTE_MS)]);
    return [value, (await cx.waitFor(number, { timeoutMs: 0 })) ?? null];
  },
  async peekingThenTaking(cx) {
    const peeked = [await cx.peek(number), await cx.peek(number)];
    return [...peeked, await cx.waitFor(number), await cx.peek(number), (await cx.peek(signals.a, { timeoutMs: 1 })) ?? null];
  },
  peekingOnce: (cx) => cx.peek(number).then((value) => post(`mail/${value}`)),
  async peekingAgain(cx, way) {
    await Promise.race([cx.peek(number), way === "lost at once" ? Promise.resolve() : cx.sleep(MINUTE_MS)]);
    await post("bye");
    if (!version.isFirst) return cx.waitFor(number, { timeoutMs: 0, always: true });
  },
  async approving(cx, text) {
    cx.atEnd(() => post("bye"));
    note(`${text} ${await cx.waitFor(number)}`);
  },
  mailingOne: async (cx, text) => void (await post(`${text}/${await cx.waitFor(number)}`)),
  async draining(cx, text) {
    cx.undo(async () => {
      for (let value; (value = await cx.waitFor(number, { timeoutMs: 0 })) !== undefined;) note(`${text} drops ${value}`);
      note(`${text} ends with ${await cx.waitFor(number)}`);
    });
    await cx.sleep(MINUTE_MS);
  },
  parenting: (cx, name) => cx.run(scripted, { name, text: "child" }, { id: "child" }),
  discarding(cx, text) {
    cx.undo(async () => note(`${text} drops ${await cx.waitFor(number, { timeoutMs: 5_000 })}`));
    return cx.sleep(MINUTE_MS);
  },
  checking: async () => void (await post("check")),
  ignoring: (cx) => cx.atEnd(() => post("bye")),
  peekingForRound: (cx) => cx.peek(number).then(() => nextRound(cx, "deaf")),
  peekingBesideHandler: (cx) => Promise.all([waits.always(cx), waits.peek(cx), waits.peek(cx)]),
  async holding(cx) {
    cx.undo(async () => note(await cx.waitFor(number, { timeoutMs: 1_000 })));
    await Promise.all([cx.peek(number), cx.sleep(1_000).then(() => refuse("sold out"))]);
  },
  async handling(cx) {
    const handle = (which: string) => waits.always(cx).then((value) => note(`${which} ${value}`));
    await Promise.race([handle("oldest"), cx.sleep(1)]);
    await Promise.all([handle("first"), handle("second"), cx.sleep(MINUTE_MS)]);
  },
  async pausing(cx) {
    const listen = async () => {
      for (;;) note(await waits.always(cx));
    };
    listen();
    await cx.sleep(MINUTE_MS);
  },
  async retrying(cx) {
    const attempt = () => Promise.all([cx.peek(number), post("ask")]);
    return (await attempt().catch(attempt))[0];
  },
  interrupted: (cx) => Promise.race([cx.peek(number), post("mail"), cx.sleep(MINUTE_MS)]),
  async signingInTeams(cx, isSecondRound) {
    const team = (at: number) => Promise.all(voters.slice(3 * at, 3 * at + 3).map((own) => cx.peek(own)));
    const teams = await Promise.all(range(20).map((at) => Promise.race([team(at), cx.sleep(MINUTE_MS)])));
    note(teams.filter(Boolean).length);
    if (!isSecondRound) nextRound(cx, "signingInTeams", "yes");
  },
  async pairing(cx, count) {
    for (const at of range(count)) note([at, await Promise.all([waits.always(cx), waits.always(cx)])]);
  },
  async countersigning(cx, count) {
    const pair = (at: number) => Promise.all([cx.peek(voters[at % voters.length]), cx.peek(number)]);
    const pairs = await Promise.all(range(count).map((at) => Promise.race([pair(at), cx.sleep(MINUTE_MS)])));
    return pairs.filter(Boolean).length;
  },
  async voting(cx, count) {
    const votes = Promise.all(range(count).map(() => waits.always(cx)));
    return (await Promise.race([votes, cx.sleep(MINUTE_MS)])).length;
  },
  async counted(cx) {
    executions++;
    for (let lost = 0; lost < 60; lost++) await Promise.race([cx.peek(number).then(note), cx.sleep(1)]);
    await Promise.race([Promise.all(voters.map((own) => cx.peek(own))), cx.sleep(60 * MINUTE_MS)]);
  },
};
