// What `replicator status --watch` prints: each node's own view of the cluster.

export interface Member {
  node_id: string;
  client_address: string;
  voter: boolean;
  witness: boolean;
  /** Whether the member is a replica that gets no vote unless it is promoted. */
  never_votes: boolean;
  prefer_primary: boolean;
}

export interface ImageTransfer {
  from_node_id: string;
  bytes: number;
  bytes_total: number;
  entered: boolean;
}

/** The calls of one method that a node hasn't answered yet. */
export interface BusyMethod {
  /** Empty for calls whose method is unknown. */
  name: string;
  running_requests: number;
  waiting_requests: number;
  running_queries: number;
  waiting_queries: number;
}

/** The status of a node that answers. */
export interface NodeStatus {
  endpoint: string;
  node_id: string;
  cluster_id: string;
  lineage: number | bigint | string;
  mode: "majority" | "chain";
  state: string;
  /** The faults and the advice as one text. */
  detail: string;
  faults: string[];
  advice: string[];
  round_trips: { node_id: string; round_trip_us: number }[];
  flush_us: number;
  busy_methods: BusyMethod[];
  refusal: string;
  excluded: boolean;
  starting: boolean;
  witness: boolean;
  /** Whether the node runs without TLS. */
  open: boolean;
  epoch: number;
  /** Empty if the node knows no primary. */
  primary_node_id: string;
  last_log_index: number;
  durable_log_index: number;
  committed_log_index: number;
  applied_log_index: number;
  purged_log_index: number;
  snapshot_log_index: number;
  memory_bytes: number;
  disk_free_bytes: number;
  sessions: number;
  build: string;
  module: string;
  module_sha256: string;
  members: Member[];
  restart: { caught_up: boolean; whole_state: ImageTransfer | null } | null;
  chain: {
    epoch: number;
    members: { node_id: string }[];
    link: { node_id: string; silent_ms: number } | null;
    detail: string;
    coordinator_node_id: string;
  } | null;
}

/** A node that doesn't answer. Its name is unknown if no other node has ever named it. */
export interface SilentNode {
  endpoint: string;
  node_id: string | null;
  error: string;
}

/** A store of a continuous backup. */
export interface BackupStore {
  /** Empty if a backup is expected, and its store isn't known. */
  name: string;
  /** The oldest and the newest time that the store holds, in microseconds since 1970. */
  first_time_us: number | null;
  last_time_us: number | null;
  gaps: number;
  /** How long ago the store had all acknowledged writes. Null if it has never had them. */
  age_ms: number | null;
  faults: { kind: string; message: string }[];
  /** How long ago `backup verify` last passed, if ever. Null if the nodes or the backup's commands are too old to tell. */
  verification: { age_ms: number | null } | null;
}

export interface Sample {
  /** Time since the command has started. */
  elapsed_ms: number;
  /** Why the cluster takes no writes. */
  write_refusal?: string | null;
  /** The error message if an epoch has several primaries. */
  two_primaries?: string | null;
  backup_stores?: BackupStore[];
  nodes: (NodeStatus | SilentNode)[];
}

export const answers = (sample: Sample) => sample.nodes.filter((node): node is NodeStatus => !("error" in node));

export const nameOf = ({ node_id, endpoint }: NodeStatus | SilentNode) => node_id ?? endpoint;

/** The node's state in one word, as `replicator status` shows it. */
export const stateOf = (node: NodeStatus | SilentNode) =>
  "error" in node ? "unreachable" : node.excluded ? "refused" : node.starting ? "starting" : node.state;

/** The longest round trip that any of the nodes has measured. */
export const longestRoundTripMs = (nodes: NodeStatus[]) =>
  Math.max(0, ...nodes.flatMap(({ round_trips }) => round_trips.map(({ round_trip_us }) => round_trip_us / 1_000)));

/** Lists the requests or queries that run or wait at a node, by method. */
export function describeWork({ busy_methods }: NodeStatus, kind: "requests" | "queries") {
  const parts = busy_methods.flatMap((method) => {
    const [running, waiting] = [method[`running_${kind}`], method[`waiting_${kind}`]];
    return running + waiting > 0 ? [`${method.name || "other"} (${running} running, ${waiting} waiting)`] : [];
  });
  return parts.join(", ") || "none";
}

/** Shortens a module's description to its name and version. */
export function describeModule(description: string) {
  const word = (key: string) => description.match(new RegExp(`(?:^| )${key}=(\\S+)`))?.[1];
  return [word("app"), word("version")].filter(Boolean).join(" ") || description;
}
