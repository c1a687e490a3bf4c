import { deepEqual, equal, match, ok } from "node:assert/strict";
import { test } from "node:test";

import { advise } from "../src/cluster/advice";
import type { Agreement } from "../src/cluster/agreement";
import { ChangeLog } from "../src/cluster/changes";
import { CLIENTS, layOut } from "../src/cluster/layout";
import { describePlacement } from "../src/cluster/placement";
import { explainRate, scaleOf } from "../src/cluster/rates";
import { describeWork, type NodeStatus, type Sample } from "../src/cluster/status";
import { faulty, follow, healthy, link, member, node, repeat, sample, silent } from "./samples";

const summary = ({ service, nodes }: Agreement) => `${service}: ${nodes.map(({ condition }) => condition).join(", ")}`;
/** The different summaries, in their order. */
const story = (all: Agreement[]) => all.map(summary).filter((text, place, texts) => text !== texts[place - 1]);
const titles = (all: Agreement[]) => advise(all.at(-1)!).map(({ title }) => title);
function events(all: Agreement[]) {
  const log = new ChangeLog();
  return all.flatMap((now) => log.take(now).map(({ text }) => text));
}

const ALONE = { detail: "no majority has answered for 2 s", refusal: "no majority has answered for 2 s" };
const WORKS = "works: primary, follower, follower";

test("a primary of an earlier epoch is no primary, whatever it says", () => {
  const split = sample([node("n1", "n1", 2, 10, { last_log_index: 40 }), node("n2", "n2", 3, 20), node("n3", "n2", 3, 20)]);
  const all = follow([healthy(), ...repeat(12, split)]);
  deepEqual(story(all), [WORKS, "degraded: former primary, primary, follower", "degraded: cut off, primary, follower"]);
  deepEqual(all.at(-1)!.replicas, ["n2", "n1", "n3"]);
  deepEqual(titles(all), ["Cut off: n1"]);
  deepEqual(story(follow([split])), ["degraded: cut off, primary, follower"], "a page that is opened later");
  deepEqual(events(follow([healthy(), ...repeat(5, split), healthy("n2", 3, 30)])), [
    "n2 is the primary",
    "Writes go on, after a pause of less than 1 second",
    "n1 is cut off from the others",
    "n1 is active again",
  ]);
});

test("a demo's cut shows at once, and is no alarm", () => {
  const all = follow([healthy(), healthy(), sample([node("n1", "n1", 2, 10), node("n2", "n2", 3, 20), node("n3", "n2", 3, 20)])], faulty("n1", { is_disconnected: true }));
  deepEqual(story(all), [WORKS, "electing: disconnected, follower, follower", "degraded: disconnected, primary, follower"]);
  deepEqual(advise(all.at(-1)!).map(({ isAlarm }) => isAlarm), [false]);
});

test("a primary without a majority takes no writes, and the pause is measured", () => {
  const alone = sample([node("n1", "n1", 2, 10, ALONE), silent("n2"), silent("n3")], "n1: no majority has answered for 2 s");
  const all = follow([healthy(), ...repeat(11, alone)]);
  equal(summary(all.at(-1)!), "stopped: no majority, unreachable, unreachable");
  deepEqual(titles(all), ["Too few nodes are connected", "No response: n2 and n3"]);
  deepEqual(events(follow([healthy(), ...repeat(11, alone), healthy("n1", 2, 11)])).slice(2), [
    "Writes have stopped",
    "n2 is active again",
    "n3 is active again",
    "Writes go on, after a pause of about 6 seconds",
  ]);
});

test("an outage never reads as blank nodes", () => {
  const blank = (name: string) => node(name, "", 0, 0, { state: "blank", cluster_id: "", members: [] });
  const dead = sample(["n1", "n2", "n3"].map(silent));
  const last = follow([healthy(), dead]).at(-1)!;
  deepEqual([last.service, last.replicas, last.committed], ["silent", ["n1", "n2", "n3"], 10]);
  equal(follow([dead])[0]!.service, "silent");
  equal(follow([sample([blank("n1"), silent("n2"), silent("n3")])])[0]!.service, "silent");
  equal(follow([sample([node("n1", "", 0, 0, { state: "checking", members: [] }), blank("n2")], "n1: it checks its disk")])[0]!.service, "stopped");
  equal(follow([sample(["n1", "n2", "n3"].map(blank))])[0]!.service, "blank");
});

test("a follower that complains of the last primary, or still commits, isn't cut off", () => {
  const stale = { detail: "the primary, n2 at h:1, doesn't answer this node, and no majority has elected another one" };
  const after = (index: number) => sample([silent("n1"), node("n2", "n2", 3, index), node("n3", "n2", 3, index, stale)]);
  const all = follow([healthy(), after(11), after(11), ...[12, 13, 14, 15, 16, 17, 18, 19].map(after)], faulty("n1", { is_dead: true }));
  deepEqual(story(all), [WORKS, "degraded: killed, primary, follower"]);
  deepEqual(titles(all.slice(0, 7)), []);
  deepEqual(titles(all), ["Slow link: n3"], "the complaint has lasted");
});

test("a primary that only the console doesn't reach stays the primary", () => {
  const all = follow([healthy(), ...repeat(12, sample([silent("n1"), node("n2", "n1", 2, 10), node("n3", "n1", 2, 10)]))]);
  deepEqual(all.map(({ service }) => service).filter((one, place, each) => one !== each[place - 1]), ["works", "electing", "degraded"]);
});

test("entries that stay uncommitted stall the service", () => {
  const waiting = sample([node("n1", "n1", 2, 10, { last_log_index: 12 }), node("n2", "n1", 2, 10), node("n3", "n1", 2, 10)]);
  deepEqual(follow([...repeat(3, waiting), healthy("n1", 2, 12)]).map(({ service }) => service), ["works", "works", "stalled", "works"]);
});

test("entries on their way to a far majority stall nothing", () => {
  const far = { last_log_index: 12, round_trips: [{ node_id: "n2", round_trip_us: 800_000 }] };
  const waiting = sample([node("n1", "n1", 2, 10, far), node("n2", "n1", 2, 10), node("n3", "n1", 2, 10)]);
  deepEqual(story(follow(repeat(6, waiting))), [WORKS]);
  equal(follow(repeat(12, waiting)).at(-1)!.service, "stalled");
});

test("a replica without a vote is healthy, and counts for no majority", () => {
  const names = ["n1", "n2", "n3", "r1", "r2"];
  const members = names.map((name) => ({ ...member(name), prefer_primary: name === "n1" }));
  const alive = (name: string) => node(name, "n1", 2, 9, { members });
  const without = (...dead: string[]) =>
    follow(repeat(8, sample(names.map((name) => (dead.includes(name) ? silent(name) : alive(name))))));
  deepEqual([without()[0]!.service, titles(without())], ["works", []]);
  deepEqual(without("r2")[0]!.nodes.map(describePlacement), ["preferred", "", "", "no vote", "no vote"]);
  equal(without("n1", "r1", "r2")[0]!.service, "electing");
  match(advise(without("n1", "n2").at(-1)!)[0]!.text, /^2 of the 3 nodes/);
});

test("a hung disk is an alarm, and a slow one is advice", () => {
  const [hung, slow] = ["its disk hangs: it takes 9 s or more", "it is slow: its disk takes 300 ms"];
  const n2 = node("n2", "n1", 2, 10, { detail: hung, faults: [hung] });
  const n3 = node("n3", "n1", 2, 10, { detail: slow, advice: [slow] });
  const shown = advise(follow(repeat(8, sample([node("n1", "n1", 2, 10), n2, n3]))).at(-1)!);
  deepEqual(shown.map(({ title, isAlarm }) => [title, isAlarm]), [["Hung disk: n2", true], ["Slow disk: n3", false]]);
});

test("a chain has its newest order, and leaves out the nodes that aren't in it", () => {
  const [old, next] = [["n1", "n2", "n3"], ["n2", "n3"]];
  const whole = sample([...old, "w1", "w2"].map((name) => link(name, old, 3, 10)));
  const cut = sample([link("n1", old, 3, 10), ...[...next, "w1", "w2"].map((name) => link(name, next, 4, 20))]);
  const all = follow([whole, ...repeat(4, cut)]);
  const { replicas, witnesses, others } = all.at(-1)!;
  deepEqual([replicas, witnesses, others], [next, ["w1", "w2"], ["n1"]]);
  equal(summary(all.at(-1)!), "degraded: cut off, primary, follower, witness, witness");
  ok(events(all).includes("The chain has dropped n1"));
  const outvoted = { detail: "no majority of the 5 nodes that decide about the chain can be reached" };
  const few = follow(repeat(8, sample([silent("n1"), ...next.map((name) => link(name, next, 4, 20, outvoted)), silent("w1"), silent("w2")])));
  equal(summary(few.at(-1)!), "degraded: unreachable, primary, follower, unreachable, unreachable");
  ok(titles(few).includes("No spare votes: n2 and n3"));
});

test("a chain's last replica is named when it is cut off, and the witnesses aren't", () => {
  const detail = "no majority of the 5 nodes that decide about the chain can be reached";
  const reaching = (name: string, ...others: string[]) => link(name, ["n1"], 5, 10, { detail, round_trips: others.map((node_id) => ({ node_id, round_trip_us: 1 })) });
  const all = follow(repeat(12, sample([reaching("n1"), silent("n2"), silent("n3"), reaching("w1", "w2"), reaching("w2", "w1")])));
  equal(summary(all.at(-1)!), "degraded: primary, cut off, unreachable, unreachable, no majority, no majority");
  deepEqual(titles(all), ["Cut off: n1", "No response: n2 and n3"]);
});

test("a removed node that has stopped doesn't count, also in a later outage", () => {
  const withFormer = (nodes: Sample["nodes"]) => sample([...nodes, silent("n4"), { ...silent("h:5"), node_id: null }]);
  const all = follow([withFormer(healthy().nodes), withFormer(["n1", "n2", "n3"].map(silent))]);
  deepEqual(story(all), [WORKS, "silent: unreachable, unreachable, unreachable"]);
});

test("nodes of two clusters aren't shown as one", () => {
  equal(follow([sample([node("n1", "n1", 2, 10), node("n2", "n2", 1, 5, { cluster_id: "d" })])])[0]!.service, "mixed");
});

test("two primaries of one epoch are an alarm", () => {
  const split = follow(repeat(8, { ...sample([node("n1", "n1", 2, 5), node("n2", "n2", 2, 10)]), two_primaries: "epoch 2 has 2 primaries" }));
  deepEqual([split[0]!.service, titles(split)], ["split", ["Writes may be lost"]]);
});

test("a report that has no advice is shown in the node's words", () => {
  const reporting = (detail: string) => follow(repeat(8, sample([node("n1", "n1", 2, 10), node("n2", "n1", 2, 10, { detail }), node("n3", "n1", 2, 10)])));
  deepEqual(titles(reporting("its disk is full (3 MiB free)")), ["Full disk: n2"]);
  const overload = "it is overloaded: requests arrive faster than the application executes them, and its time goes to work (97 %)";
  deepEqual(advise(reporting(overload).at(-1)!).map(({ title, reports }) => [title, reports]), [["Overloaded: n2", [overload]]]);
  deepEqual(advise(reporting("something new").at(-1)!)[0]!.reports, ["something new"]);
  deepEqual(titles(reporting("")), []);
});

test("the chart follows a higher load at once, and a load that isn't reached is explained", () => {
  const rates = (...values: number[]) => values.map((perSecond, place) => ({ time: place * 500, perSecond }));
  equal(scaleOf(rates(...Array<number>(100).fill(4), 410)), 500);
  equal(scaleOf([]), 10);
  const now = follow(repeat(20, healthy())).at(-1)!;
  equal(explainRate(rates(98, 104), now, faulty("n2", {}, 100), 0), "");
  equal(explainRate(rates(40, 40), now, faulty("n2", {}, 100), now.time), "", "the load has just changed");
  match(explainRate(rates(40, 40), now, faulty("n2", { delay_ms: 50 }, 100), 0), /^Only 40 .* n2 are delayed/);
  match(explainRate(rates(300, 300), now, faulty("n2", {}, 100), 0), /other clients/);
});

test("nodes don't cover each other, and fit into the window", () => {
  const names = ["n1", "n2", "n3", "n4", "n5"];
  for (const width of [340, 620, 760, 1_040]) {
    for (const isChain of [false, true]) {
      for (let nodes = 1; nodes <= names.length; nodes += 1) {
        const drawn = { isChain, replicas: names.slice(0, nodes), witnesses: isChain ? ["w1", "w2"] : [], others: [] };
        const { boxes, height } = layOut(drawn, width, 100);
        equal(boxes.size, nodes + drawn.witnesses.length + 1);
        const all = [...boxes.values()];
        for (const [place, a] of all.entries()) {
          ok(a.x >= 0 && a.x + a.width <= width && a.y + a.height <= height, `${nodes} nodes at ${width} px leave the window`);
          for (const b of all.slice(place + 1)) {
            ok(a.x + a.width <= b.x || b.x + b.width <= a.x || a.y + a.height <= b.y || b.y + b.height <= a.y, `${nodes} nodes at ${width} px overlap`);
          }
        }
      }
    }
  }
  ok(layOut({ isChain: false, replicas: [], witnesses: [], others: ["n1"] }, 340, 100).boxes.has(CLIENTS));
});

test("a node's running and waiting calls are listed by method", () => {
  const report = { name: "report", running_requests: 0, waiting_requests: 0, running_queries: 8, waiting_queries: 16 };
  const status = { busy_methods: [report, { ...report, name: "", running_queries: 0 }] } as NodeStatus;
  equal(describeWork(status, "queries"), "report (8 running, 16 waiting), other (0 running, 16 waiting)");
  equal(describeWork(status, "requests"), "none");
});
