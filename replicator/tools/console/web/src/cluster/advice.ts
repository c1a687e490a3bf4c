// Explains the cluster's troubles, and says what to do about them.

import { listed } from "../view/units";
import { type AgreedNode, type Agreement, LONE_PRIMARY, NO_CONTACT, takesPart, takesWrites, votes } from "./agreement";

export interface Advice {
  title: string;
  /** Words between backticks are commands or flags. */
  text: string;
  /** What the nodes report, if that tells more. */
  reports: string[];
  /** False for mere advice, and for the faults that a demo's user has caused, while the service works. */
  isAlarm: boolean;
}

/** How long a trouble must last before it is shown. Most are over by then, such as an election. */
const LASTING_MS = 3_000;

interface Topic {
  title: string;
  text: string;
  isQuoted?: boolean;
}

/** The faults of a demo. A killed node needs no advice, because it returns by itself. */
const FAULTS: Record<string, Topic> = {
  disconnected: { title: "Disconnected", text: "A node without contact to the others accepts no writes, so it can't contradict them. Press Connect, and it catches up." },
  frozen: { title: "Frozen", text: "The process is suspended, as on a computer that hangs. Open the node's card, and press “Let it continue”." },
};

const CONDITIONS: Record<string, Topic> = {
  unreachable: {
    title: "No response",
    text: "Check that the node's process runs, and that this computer reaches its address. If its computer is lost for good, replace the node under Operate.",
    isQuoted: true,
  },
  "cut off": { title: "Cut off", text: "The node runs, but doesn't reach the others. Check the network and the firewalls between the nodes. It then catches up by itself." },
  refused: { title: "No member any more", text: "Stop the node. To add it again, start it with `--rejoin` and `--join`.", isQuoted: true },
  halted: { title: "Halted", text: "The node stores the log, but executes nothing and serves no clients until the cause is removed.", isQuoted: true },
  quarantined: { title: "Different state", text: "The node serves no clients while it rebuilds its state from the others. If two replicas differ, start a third one, which decides.", isQuoted: true },
  checking: { title: "Waiting to start", text: "The node asks the others whether its data directory is up to date. Start enough of them for a majority." },
  blank: { title: "Not in the cluster", text: "The node has no data yet. Add it under Operate, or start it with `--join`." },
  learner: { title: "Catching up", text: "The node copies what it lacks. Wait for that before you stop another node." },
};

const LAST_REPLICA_CUT_OFF: Topic = {
  title: "Cut off",
  text: "The last replica still takes writes, but doesn't reach the other nodes, so it can't be replaced, and no replica can join it. Connect it again.",
};

const HUNG_DISK: Topic = {
  title: "Hung disk",
  text: "Check the storage of its computer. The node goes on by itself when its disk does. Otherwise replace the node.",
  isQuoted: true,
};

/** Troubles of nodes that take part, by what they report. */
const REPORTS: [RegExp, Topic][] = [
  [/disk .*is full/, { title: "Full disk", text: "Free some space, but delete nothing in the node's data directory. No data is lost, and the node goes on by itself." }],
  [/is overloaded/, { title: "Overloaded", text: "Callers are served in turn, and some are rejected for now. Make the named methods faster, or send fewer requests. More nodes don't help." }],
  [/is slow[^;]* disk/, { title: "Slow disk", text: "Find out what else uses the disk. Writes that need this node wait for it." }],
  [/timers? of the module keeps? failing/, { title: "Failing timer", text: "Operate lists the timers, each with its last failure. Remove the cause, or end the timer there." }],
  [/clock is/, { title: "Wrong clock", text: "The cluster ignores a clock that differs from the others. Set it right before another one goes wrong." }],
  [/--[a-z]+-(pages|bytes)|--sessions/, { title: "Near a limit", text: "Raise the limit under Operate, before requests are rejected." }],
];
const NO_SPARE_VOTES: Topic = { title: "No spare votes", text: "The chain works, but can't replace a member that fails. Bring back the nodes that are away." };
const SLOW_LINK: Topic = {
  title: "Slow link",
  text: "Writes arrive, but the primary confirms reads too late. Look for a slow network or a busy computer.",
};
const OTHER_REPORT: Topic = { title: "Needs a look", text: "", isQuoted: true };
const OTHER_ADVICE: Topic = { title: "Advice", text: "", isQuoted: true };

const hasOnlyAdvice = ({ status }: AgreedNode) => status?.faults.length === 0 && status.advice.length > 0;

/** Returns the advice for the whole service, and then that for nodes. Nodes with the same trouble share theirs. */
export function advise(now: Agreement): Advice[] {
  const whole = now.time - now.since >= LASTING_MS ? adviseOnService(now) : undefined;
  if (["blank", "mixed", "split"].includes(now.service)) return whole ? [whole] : [];
  const troubled = new Map<Topic, AgreedNode[]>();
  for (const node of now.nodes) {
    const topic = findTopic(node, now);
    if (topic) troubled.set(topic, [...(troubled.get(topic) ?? []), node]);
  }
  const parts = [...troubled].map(([topic, nodes]): Advice => {
    const isQuoted = topic.isQuoted || REPORTS.some(([, known]) => known === topic);
    const reports = isQuoted ? [...new Set(nodes.map(({ message }) => message))].filter(Boolean) : [];
    const isAdvice = nodes.every((node) => takesPart(node) && hasOnlyAdvice(node));
    const isAlarm = !isAdvice && !Object.values(FAULTS).includes(topic);
    return { title: `${topic.title}: ${listed(nodes.map(({ name }) => name))}`, text: topic.text, reports, isAlarm };
  });
  return whole ? [whole, ...parts] : parts;
}

function findTopic(node: AgreedNode, now: Agreement): Topic | undefined {
  const { condition, message } = node;
  if (condition in FAULTS) return FAULTS[condition];
  if (now.time - node.since < LASTING_MS || (now.service === "silent" && condition === "unreachable")) return undefined;
  if (/disk hangs/.test(message)) return HUNG_DISK;
  if (condition === LONE_PRIMARY) return LAST_REPLICA_CUT_OFF;
  if (!takesPart(node)) return CONDITIONS[condition];
  if (now.time - (node.messageSince ?? now.time) < LASTING_MS) return undefined;
  const known = REPORTS.find(([pattern]) => pattern.test(message))?.[1];
  // While the cluster changes, its nodes report on each other. The advice for the node that is away covers that.
  if (known || !takesWrites(now) || now.time - now.since < LASTING_MS) return known;
  if (hasOnlyAdvice(node)) return OTHER_ADVICE;
  if (/no majority of/.test(message)) return NO_SPARE_VOTES;
  if (NO_CONTACT.test(message)) return SLOW_LINK;
  return now.service === "works" ? OTHER_REPORT : undefined;
}

function adviseOnService({ service, refusal, nodes, isChain }: Agreement): Advice | undefined {
  const alarm = (title: string, text: string, report = "") => ({ title, text, reports: report ? [report] : [], isAlarm: true });
  if (service === "blank") return { ...alarm("Create the cluster", "Run `replicator init --module FILE.wasm` with the addresses of these nodes."), isAlarm: false };
  if (service === "mixed") return alarm("Several clusters", "`replicator status` shows which node belongs to which. Start the console with the addresses of one cluster only.");
  if (service === "split") return alarm("Writes may be lost", "Run `replicator status` now. It names the primaries, and the node to stop.");
  if (service === "silent") {
    const text = "Either the nodes are down, or this computer doesn't reach them. Check your own network first, and then start the nodes. They keep their data on their disks.";
    return alarm("No contact with the cluster", text, nodes.find(({ status }) => !status)?.message);
  }
  if (service !== "stopped" && service !== "stalled") return undefined;
  if (/replicas that writes need/.test(refusal)) return alarm("The chain is too short", "Writes wait until it has enough replicas again. Bring back a replica, or add one under Operate.");
  if (/disk .*is full/.test(refusal)) return alarm("The primary's disk is full", "Free some space there. Reads go on, and writes resume by themselves.");
  if (/are refused: /.test(refusal)) return alarm("A limit is reached", "Raise it under Operate. Requests that stay within the limit are still executed.", refusal);
  if (service === "stalled" || /no entry has been committed|disks? of .* hangs?$/.test(refusal)) {
    return alarm("Writes aren't stored", "The primary has writes that too few nodes confirm. Check their disks, and the network between them.", refusal);
  }
  const voters = nodes.filter(votes).length;
  const needed = `${Math.floor(voters / 2) + 1} of the ${voters} nodes that vote must reach each other${isChain ? ", with a replica of the last chain among them" : ""}`;
  return alarm("Too few nodes are connected", `${needed}. Start or connect the missing ones: writes then go on, and no acknowledged write is lost.`);
}
