// Samples of `replicator status --watch`, for the tests.

import type { Faults, NodeFaults } from "../src/api";
import { agree, type Agreement } from "../src/cluster/agreement";
import type { NodeStatus, Sample, SilentNode } from "../src/cluster/status";

/** The names of witnesses begin with w, and those of replicas without a vote with r. */
export function member(node_id: string) {
  const [witness, never_votes] = [node_id.startsWith("w"), node_id.startsWith("r")];
  return { node_id, witness, never_votes, voter: !never_votes, prefer_primary: false, client_address: "" };
}

/** A node of three, which has committed the log up to `index`, and follows `primary` or is it. */
export const node = (node_id: string, primary: string, epoch: number, index: number, more: Partial<NodeStatus> = {}) =>
  ({
    ...{ node_id, endpoint: node_id, cluster_id: "c", lineage: 1, mode: "majority", detail: "", refusal: "", chain: null },
    ...{ state: node_id === primary ? "primary" : "follower", primary_node_id: primary, epoch },
    ...{ committed_log_index: index, last_log_index: index, applied_log_index: index, members: ["n1", "n2", "n3"].map(member) },
    ...{ faults: [], advice: [], round_trips: [], flush_us: 0, busy_methods: [] },
    ...more,
  }) as NodeStatus;

/** A node that knows this chain, in a cluster with two witnesses. */
export const link = (name: string, chain: string[], epoch: number, index: number, more: Partial<NodeStatus> = {}) =>
  node(name, chain[0]!, epoch, index, {
    mode: "chain",
    members: ["n1", "n2", "n3", "w1", "w2"].map(member),
    chain: { epoch, members: chain.map((node_id) => ({ node_id })), link: null, detail: "", coordinator_node_id: "w1" },
    ...(name.startsWith("w") && { state: "witness", witness: true }),
    ...more,
  });

export const silent = (node_id: string): SilentNode => ({ node_id, endpoint: node_id, error: "can't connect" });

export const sample = (nodes: Sample["nodes"], write_refusal: string | null = null): Sample => ({ elapsed_ms: 0, nodes, write_refusal });

export const healthy = (primary = "n1", epoch = 2, index = 10) => sample(["n1", "n2", "n3"].map((name) => node(name, primary, epoch, index)));

export const faulty = (name: string, fault: Partial<NodeFaults>, load = 0): Faults => ({
  load,
  has_proxies: true,
  nodes: { [name]: { is_dead: false, is_frozen: false, is_disconnected: false, delay_ms: 0, clock_ahead_s: 0, ...fault } },
});

export const repeat = (times: number, one: Sample) => Array.from({ length: times }, () => one);

/** Returns the agreement after each of the samples, which are half a second apart. The `faults` begin after the first one. */
export function follow(samples: Sample[], faults: Faults | null = null) {
  const all: Agreement[] = [];
  for (const [place, one] of samples.entries()) all.push(agree(one, place * 500, place > 0 ? faults : null, all.at(-1)));
  return all;
}
