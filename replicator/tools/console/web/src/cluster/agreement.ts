// Finds out what the cluster agrees on.
//
// Each node reports its own view, and that of a node without contact is out of date: an isolated primary still calls itself
// the primary. The newest epoch decides here, as it does between the nodes.

import type { Faults, NodeFaults } from "../api";
import { answers, longestRoundTripMs, type Member, nameOf, type NodeStatus, type Sample, stateOf } from "./status";

/** Whether clients can write. */
export type Service =
  | "works"
  /** Writes go on, although a member takes no part. */
  | "degraded"
  | "electing"
  /** The primary has entries that don't get committed. */
  | "stalled"
  | "stopped"
  /** No member of a cluster answers. */
  | "silent"
  /** All nodes answer, and none belongs to a cluster. */
  | "blank"
  /** The nodes belong to several clusters. */
  | "mixed"
  /** An epoch has several primaries. */
  | "split";

export interface AgreedNode {
  name: string;
  /** A state as `replicator status` shows it, a fault of the demo, "cut off", "no majority", "former primary", or {@link LONE_PRIMARY}. */
  condition: string;
  /** When the node got into this condition. */
  since: number;
  /** Undefined if the node doesn't answer. */
  status?: NodeStatus;
  /** The node's entry in the newest list of members. */
  member?: Member;
  /** The node's own description of its problem, or why it doesn't answer. */
  message: string;
  /** Since when the node has had a message at each sample. */
  messageSince?: number;
  /** Since when the node seems to have no contact with the others. */
  doubtedSince?: number;
}

export interface Topology {
  isChain: boolean;
  /** The nodes that writes go to: the primary first, then the others in the order of the chain. */
  replicas: string[];
  witnesses: string[];
  /** Nodes that no entries go to: blank ones, and those that aren't in the chain. */
  others: string[];
}

export interface Agreement extends Topology {
  time: number;
  service: Service;
  /** When the service got into this state. */
  since: number;
  /** Why the cluster takes no writes, in the words of `replicator status`. */
  refusal: string;
  primary?: string;
  epoch: number;
  /** Ids of the cluster and its lineage. Log indexes of different histories can't be compared. */
  history: string;
  /** Last log entry that any node has known to be committed. */
  committed: number;
  /** How long a commit or an election may take because of the measured round trips and flushes. */
  delayMs: number;
  /** Since when the primary has had entries, of which none was committed. */
  waitingSince?: number;
  /** Whether entries have waited since an earlier sample, and for longer than `delayMs`. */
  isStuck: boolean;
  nodes: AgreedNode[];
}

/** How long a node must seem to have no contact. After an election, nodes need a second to notice the new primary. */
const DOUBT_MS = 1_500;
/** An election, or the start of a process, takes less than this. */
const CHANGE_MS = 4_000;
/** An election, or a commit in a chain of five, takes this many round trips. The times above grow by them. */
const ROUND_TRIPS = 4;
/** What nodes say if they reach no primary or no majority. */
export const NO_CONTACT = /no primary is known|doesn't answer this node|no majority|doesn't confirm itself/;

/** The condition of a chain's last replica that has no contact with the other members. It still takes writes. */
export const LONE_PRIMARY = "primary, cut off";

const NO_TOPOLOGY: Topology = { isChain: false, replicas: [], witnesses: [], others: [] };

/** Whether the node does its share of the work. */
export const takesPart = ({ condition }: AgreedNode) => ["primary", LONE_PRIMARY, "follower", "witness"].includes(condition);
/** Whether the node counts for a majority. */
export const votes = ({ condition, member }: AgreedNode) =>
  condition !== "blank" && condition !== "refused" && member?.voter !== false;
export const isDown = ({ condition }: AgreedNode) => ["unreachable", "killed", "frozen"].includes(condition);
export const isCut = ({ condition }: AgreedNode) => ["cut off", "disconnected"].includes(condition);
export const takesWrites = ({ service }: Agreement) => service === "works" || service === "degraded";
export const nodeOf = (agreement: Agreement | undefined, name?: string) => agreement?.nodes.find((node) => node.name === name);

/** Combines the nodes' views at `time`. `faults` are those of a demo, and `before` is the result for the sample before. */
export function agree(surveyed: Sample, time: number, faults: Faults | null = null, before?: Agreement): Agreement {
  const members = answers(surveyed).filter(({ state, excluded }) => state !== "blank" && !excluded);
  const listed = findBestInformed(members)?.members;
  const sample = withoutFormerMembers(surveyed, listed ?? before?.nodes.flatMap(({ member }) => member ?? []) ?? []);
  const histories = [...new Set(members.filter((node) => node.cluster_id).map((node) => `${node.cluster_id} ${node.lineage}`))];
  const history = histories[0] ?? before?.history ?? "";
  const earlier = before?.history === history ? before : undefined;
  const newest = members.filter((node) => node.primary_node_id).sort((a, b) => b.epoch - a.epoch)[0];
  const [named, epoch] = [newest?.primary_node_id, newest?.epoch ?? earlier?.epoch ?? 0];
  const topology = findTopology(sample, members, named, earlier);
  const committed = Math.max(earlier?.committed ?? 0, ...members.map((node) => node.committed_log_index));
  // The fastest disk counts, as the time of a hung one grows without a limit.
  const flushesMs = members.filter(({ witness }) => !witness).map(({ flush_us }) => flush_us / 1_000);
  const delayMs = ROUND_TRIPS * longestRoundTripMs(members) + 2 * (flushesMs.sort((a, b) => a - b)[0] ?? 0);

  const nodes = sample.nodes.map((node): AgreedNode => {
    const name = nameOf(node);
    if ("error" in node) return { name, condition: "unreachable", since: time, message: node.error };
    const last = nodeOf(before, name);
    const isDoubted = members.includes(node) && seemsIsolated(node, last?.status, topology, epoch);
    // A node that has just learned of a new primary gets time to notice that the primary answers.
    const hasNewPrimary = node.epoch === epoch && node.primary_node_id !== "" && last?.status?.epoch !== epoch;
    const doubtedSince = !isDoubted ? undefined : !before ? -Infinity : hasNewPrimary ? time : (last?.doubtedSince ?? time);
    return { name, condition: stateOf(node), since: time, status: node, message: node.detail || (node.witness ? "" : node.refusal), doubtedSince };
  });
  const isIsolated = ({ doubtedSince = time }: AgreedNode) => time - doubtedSince >= DOUBT_MS + delayMs;
  const faultOf = ({ name }: AgreedNode) => describeFault(faults?.nodes[name], name === named && topology.replicas.length === 1);

  const head = nodes.find(({ name }) => name === named);
  const leads = head?.status?.primary_node_id === named && head?.status?.epoch === epoch && head.condition !== "candidate";
  // The others may reach a primary that this machine doesn't reach. They would have replaced a dead one by now.
  const isVouchedFor =
    head?.status === undefined &&
    time - (nodeOf(before, named)?.since ?? time) >= CHANGE_MS + delayMs &&
    nodes.some(({ status, doubtedSince }) => status && !status.witness && status.primary_node_id === named && doubtedSince === undefined);
  const primary = head && !faultOf(head) && ((leads && !isIsolated(head)) || (isVouchedFor && !sample.write_refusal)) ? named : undefined;

  const isLastReplica = head !== undefined && primary !== undefined && topology.replicas.length === 1 && nodes.length > 1;
  const isPrimaryAlone = isLastReplica && (faults?.nodes[primary]?.is_disconnected === true || isLeftOut(head, nodes));

  for (const node of nodes) {
    const last = nodeOf(before, node.name);
    node.member = listed ? listed.find(({ node_id }) => node_id === node.name) : last?.member;
    const isRestarting = last?.condition === "killed" || (last?.condition === "starting" && !last.status && time - last.since < CHANGE_MS);
    if (faultOf(node)) node.condition = faultOf(node)!;
    else if (node.condition === "unreachable" && isRestarting) node.condition = "starting";
    else if (node === head && isPrimaryAlone) node.condition = LONE_PRIMARY;
    else if (isIsolated(node) && !["halted", "quarantined"].includes(node.condition)) node.condition = primary && !(isPrimaryAlone && hasContact(node)) ? "cut off" : "no majority";
    else if (node.condition === "primary" && node.name !== primary) node.condition = "former primary";
    if (last?.condition === node.condition) node.since = last.since;
    if (node.message) node.messageSince = last?.messageSince ?? time;
  }

  const hasWaiting = primary !== undefined && (head?.status?.last_log_index ?? 0) > committed;
  const waitedSince = committed === earlier?.committed ? earlier.waitingSince : undefined;
  const waitingSince = hasWaiting ? (waitedSince ?? time) : undefined;
  const isStuck = time - (waitingSince ?? time) > delayMs;
  const refusal = sample.write_refusal ?? "";
  const progress = { primary, epoch, history, committed, delayMs, waitingSince, isStuck };
  const agreement: Agreement = { ...topology, ...progress, time, service: "works", since: time, refusal, nodes };
  agreement.service = sample.two_primaries ? "split" : histories.length > 1 ? "mixed" : judgeService(agreement, members.length > 0, earlier);
  if (before?.service === agreement.service) agreement.since = before.since;
  return agreement;
}

/**
 * Leaves out the addresses that don't respond and belong to none of the `members`, such as that of a removed node, unless
 * no member is known. A member with several addresses stays once.
 */
function withoutFormerMembers(sample: Sample, members: Member[]): Sample {
  const isMember = (name: string) => members.length === 0 || members.some(({ node_id }) => node_id === name);
  const responding = new Set(answers(sample).map(nameOf));
  const silent = new Set<string>();
  const isKept = (name: string) => isMember(name) && !responding.has(name) && !silent.has(name) && silent.add(name);
  return { ...sample, nodes: sample.nodes.filter((node) => !("error" in node) || isKept(nameOf(node))) };
}

/** Finds the node with the newest list of members. */
function findBestInformed(nodes: NodeStatus[]) {
  const informed = nodes.filter(({ members }) => members.length > 0);
  return informed.sort((a, b) => b.epoch - a.epoch || b.last_log_index - a.last_log_index)[0];
}

/** Finds the members and their order. What the answering nodes don't know stays as it was `before`. */
function findTopology(sample: Sample, nodes: NodeStatus[], primary?: string, before?: Topology): Topology {
  const newest = findBestInformed(nodes);
  let { isChain, replicas, witnesses } = before ?? NO_TOPOLOGY;
  if (newest) {
    const first = primary ?? before?.replicas[0];
    isChain = newest.mode === "chain";
    witnesses = newest.members.filter(({ witness }) => witness).map(({ node_id }) => node_id);
    const chain = nodes.flatMap(({ chain }) => (chain?.members.length ? [chain] : [])).sort((a, b) => b.epoch - a.epoch)[0];
    replicas = isChain
      ? (chain?.members.map(({ node_id }) => node_id) ?? replicas)
      : newest.members.map(({ node_id }) => node_id).sort((a, b) => Number(b === first) - Number(a === first) || a.localeCompare(b, "en", { numeric: true }));
  }
  const others = sample.nodes.map(nameOf).filter((name) => !replicas.includes(name) && !witnesses.includes(name));
  return { isChain, replicas, witnesses, others };
}

/** Whether a member seems to have no contact with the others. `last` is its status at the sample before. */
function seemsIsolated(node: NodeStatus, last: NodeStatus | undefined, { isChain, replicas }: Topology, epoch: number) {
  if (node.epoch >= epoch && last && node.committed_log_index > last.committed_log_index) return false;
  // A chain works without a majority of the voters, as long as it needs no change. Its members then complain, and refuse nothing.
  if (isChain && replicas.includes(node.node_id)) return NO_CONTACT.test(node.refusal);
  const isOutdated = node.epoch < epoch && ["primary", "follower", "candidate"].includes(node.state);
  return isOutdated || NO_CONTACT.test(node.detail);
}

const hasContact = ({ status }: AgreedNode) => (status?.round_trips.length ?? 0) > 0;

/** Whether `node` reaches no other member and complains of it, while some of the `nodes` reach each other. */
const isLeftOut = (node: AgreedNode, nodes: AgreedNode[]) => NO_CONTACT.test(node.message) && !hasContact(node) && nodes.some(hasContact);

/** Names what a demo has done to a node. The only replica works without links, so it stays the primary. */
function describeFault(faults: NodeFaults | undefined, isOnlyReplica: boolean) {
  if (faults?.is_dead) return "killed";
  if (faults?.is_frozen) return "frozen";
  return faults?.is_disconnected && !isOnlyReplica ? "disconnected" : undefined;
}

function judgeService(now: Agreement, hasMember: boolean, before?: Agreement): Service {
  const { nodes, time } = now;
  if (!hasMember) return nodes.every(({ condition }) => condition === "blank") ? "blank" : "silent";
  if (now.refusal) return "stopped";
  const members = nodes.filter(({ condition }) => condition !== "blank" && condition !== "refused");
  if (!now.primary) {
    const voters = nodes.filter(votes);
    const canElect = 2 * voters.filter((node) => !isDown(node) && !isCut(node)).length > voters.length;
    const isLong = before?.service === "electing" && time - before.since >= CHANGE_MS + now.delayMs;
    const isOverdue = before?.service === "stopped" || isLong;
    return canElect && !isOverdue ? "electing" : "stopped";
  }
  if (now.isStuck && before?.isStuck) return "stalled";
  const isWhole = members.every((node) => takesPart(node) && node.condition !== LONE_PRIMARY) && now.replicas.every((name) => members.some((node) => node.name === name));
  return isWhole ? "works" : "degraded";
}
