// The workflows of rules.test.ts.

import pLimit from "p-limit";
import { refuse, t } from "replicator";
import { type WorkflowContext, workflow } from "replicator/workflows";

import { MINUTE_MS, SERVER, note, number, post } from "./effects";
import { racing } from "./racing";

const range = (count: string) => Array.from({ length: Number(count) }, (_, at) => at);
const mail = (to: number) =>
  post(`mail/${to}`).catch((error) => error.message === "status 404" || Promise.reject(error));
const child = (cx: WorkflowContext, name: string, text = "", options = {}) => cx.run(scripted, { name, text }, options);

export const mistakes: Record<string, (cx: WorkflowContext) => unknown> = {
  "cx.sleep() has got 2 arguments": (cx) => cx.sleep(1, { signal: 1 }),
  "cx.peek() has no option always": (cx) => cx.peek(number, { always: true }),
  "has no option timeoutMs": (cx) => child(cx, "paying", "", { timeoutMs: 1 }),
  "has no argument txet": (cx) => cx.start(scripted, { name: "paying", txet: "" }),
  "needs an `id`": (cx) => cx.start(scripted, { name: "paying" }, { again: true }),
  "cx.undo() takes a function": (cx) => cx.undo(Promise.resolve()),
  "there is no cx.isCancelled": (cx) => cx.isCancelled,
  "a workflow is no timer": (cx) => cx.every(1, scripted, {}),
  'the run "it" hasn\'t ended': (cx) => child(cx, "paying", "", { id: "it" }),
  "no option timeoutms": () => fetch(SERVER, { timeoutms: 1 }).catch(String),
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
  async undoingFirst(cx) {
    const booking = post("book");
    cx.undo(() => booking.then(() => post("refund")));
    await booking;
  },
  mailing: (cx, count) => Promise.all(range(count).map((at) => mail(at).then(() => note(at)))),
  mailingByChildren: (cx, count) => Promise.all(range(count).map((at) => child(cx, "deaf").then(() => note(at)))),
  async booking(cx) {
    await post("pay");
    await Promise.all([post("flight"), post("hotel")]);
    cx.undo(() => note("undone"));
    await cx.sleep(MINUTE_MS);
  },
  async throwing() {
    await fetch(SERVER, { method: "POST" });
    throw new Error("a bug");
  },
  deaf: () => post("mail"),
  digest: (cx) => cx.waitFor(number).then((value) => post(`mail/${value}`)),
  wide: () => Promise.race(Array.from({ length: 210 }, () => fetch(SERVER))).then(({ status }) => status),
  mistaken: (cx, which) => mistakes[which](cx),
};

export const Script = { name: t.string, text: t.string.optional() };
export const scripted = workflow(Script, t.json, async (cx, { name, text }) => {
  return (await (scripts[name] ?? racing[name])(cx, text)) ?? null;
});
