import { deepEqual, equal, ok } from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { adviceFor, readAdvice } from "../src/cluster/advice";
import { CLIENTS, layOut } from "../src/cluster/layout";
import { type NodeStatus, type Sample, topologyOf } from "../src/cluster/status";

const member = (node_id: string, matched_log_index = 0, witness = false) => ({ node_id, matched_log_index, witness, voter: true, client_address: "" });
const node = (node_id: string, more: Partial<NodeStatus>) =>
  ({ node_id, endpoint: node_id, mode: "majority", state: "follower", epoch: 2, committed_log_index: 7, last_log_index: 7, members: [], ...more }) as NodeStatus;
const silent = (node_id: string) => ({ node_id, endpoint: node_id, error: "can't connect" });

/** Three nodes, of which n2 is the primary. */
const majority = (matched: [number, number], committed: number): Sample => ({
  primary_node_id: "n2",
  nodes: [
    node("n1", {}),
    node("n2", { state: "primary", last_log_index: 9, committed_log_index: committed, members: [member("n1", matched[0]), member("n2"), member("n3", matched[1])] }),
    node("n3", {}),
  ],
});

test("writes go from the primary to each follower", () => {
  const { replicas, links } = topologyOf(majority([9, 4], 9));
  deepEqual(replicas, ["n2", "n1", "n3"]);
  deepEqual(links, [
    { from: "n2", to: "n1", behind: 0, isAwaited: false },
    { from: "n2", to: "n3", behind: 5, isAwaited: false },
  ]);
});

test("an entry that stays uncommitted waits for the fastest follower", () => {
  const stuck = majority([8, 4], 8);
  deepEqual(topologyOf(stuck, stuck).links.map(({ isAwaited }) => isAwaited), [true, false]);
});

test("a chain has its newest order, and leaves out nodes that aren't in it", () => {
  const chain = (epoch: number, names: string[], silent_ms = 0) => ({
    epoch,
    members: names.map((node_id) => ({ node_id })),
    link: { node_id: "", sent_log_index: 7, received_log_index: 5, silent_ms },
    detail: "",
    coordinator_node_id: "w1",
  });
  const members = [member("n1"), member("n2"), member("n3"), member("w1", 0, true)];
  const drawn = topologyOf({
    primary_node_id: "n2",
    nodes: [
      node("n2", { mode: "chain", epoch: 4, members, chain: chain(4, ["n2", "n3"], 300) }),
      node("n3", { mode: "chain", epoch: 3, members, chain: chain(3, ["n1", "n2", "n3"]) }),
      silent("n1"),
    ],
  });
  deepEqual(drawn, { isChain: true, replicas: ["n2", "n3"], witnesses: ["w1"], others: ["n1"], links: [{ from: "n2", to: "n3", behind: 2, isAwaited: true }] });
});

test("nodes don't cover each other, and fit into the window", () => {
  const names = ["n1", "n2", "n3", "n4", "n5"];
  for (const width of [340, 620, 760, 1_040]) {
    for (const isChain of [false, true]) {
      for (let nodes = 1; nodes <= names.length; nodes += 1) {
        const drawn = { isChain, replicas: names.slice(0, nodes), witnesses: isChain ? ["w1", "w2"] : [], others: [], links: [] };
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
  ok(layOut({ isChain: false, replicas: [], witnesses: [], others: ["n1"], links: [] }, 340, 100).boxes.has(CLIENTS));
});

test("advice comes from the tables of docs/operations/trouble.md", () => {
  const advice = readAdvice(readFileSync("../../../../docs/operations/trouble.md", "utf8"));
  ok(adviceFor(advice, "quarantined")?.meaning.includes("differs"));
  ok(adviceFor(advice, "follower", "the disk of n3, the primary, is full")?.todo.includes("free some space"));
  ok(adviceFor(advice, "follower", "no majority has answered for 12 s")?.todo.includes("network"));
  equal(adviceFor(advice, "follower", "all is well"), undefined);
  equal(adviceFor(advice, "follower"), undefined);
});
