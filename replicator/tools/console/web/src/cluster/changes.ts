// Tells what has happened between two samples, and for how long writes were interrupted.

import { listed, span } from "../view/units";
import { type AgreedNode, type Agreement, isCut, isDown, LONE_PRIMARY, nodeOf, takesPart, takesWrites } from "./agreement";
import { describeModule } from "./status";

export interface ClusterEvent {
  time: number;
  text: string;
  isBad: boolean;
}

const NO_CONTACT = "cut off from the others";
/** What a node has become, by its new condition. */
const SETBACKS: Record<string, string> = {
  unreachable: "doesn't respond any more",
  killed: "was killed",
  frozen: "was frozen",
  disconnected: `is ${NO_CONTACT}`,
  "cut off": `is ${NO_CONTACT}`,
  [LONE_PRIMARY]: `is ${NO_CONTACT}`,
  refused: "is no member any more",
  halted: "has halted",
  quarantined: "is quarantined: its state differs",
};

/** Keeps what must be remembered between samples: the last primary, the nodes that are away, and when writes last worked. */
export class ChangeLog {
  private before?: Agreement;
  private primary?: string;
  private module?: string;
  /** What was last told of each node that is away. */
  private readonly away = new Map<string, string>();
  /** The last sample at which writes worked. */
  private working?: Agreement;
  /** Whether a sample since `working` has shown that the service took no writes. */
  private wasInterrupted = false;
  private isOutageTold = false;

  /** Returns what has happened since the last call, the oldest event first. */
  take(now: Agreement): ClusterEvent[] {
    const changes = [...this.nodeChanges(now), ...this.clusterChanges(now), ...this.writeChanges(now)];
    const isFirst = !this.before;
    this.before = now;
    return isFirst ? [] : changes.map(([text, isBad]) => ({ time: now.time, text, isBad }));
  }

  private *nodeChanges({ nodes }: Agreement): Generator<[string, boolean]> {
    const kindOf = (node: AgreedNode) => (isDown(node) ? "down" : isCut(node) ? "cut" : node.condition);
    const gone = this.before?.nodes.filter(({ name, member }) => member && nodes.every((node) => node.name !== name)) ?? [];
    for (const { name } of gone) yield [`${name} ${SETBACKS.refused}`, false];
    for (const node of nodes) {
      const setback = SETBACKS[node.condition];
      if (setback && this.away.get(node.name) !== kindOf(node)) {
        this.away.set(node.name, kindOf(node));
        yield [`${node.name} ${setback}`, true];
      } else if (!setback && takesPart(node) && node.doubtedSince === undefined && this.away.delete(node.name)) {
        yield [`${node.name} is active again`, false];
      }
    }
  }

  private *clusterChanges(now: Agreement): Generator<[string, boolean]> {
    const before = this.before ?? now;
    if (now.isChain && before.replicas.length > 0) {
      const [left, joined] = [[before, now], [now, before]].map(([one, other]) => one!.replicas.filter((name) => !other!.replicas.includes(name)));
      if (left!.length > 0) yield [`The chain has dropped ${listed(left!)}`, true];
      if (joined!.length > 0) yield [`The chain has taken in ${listed(joined!)}`, false];
    }
    if (now.primary && now.primary !== this.primary) yield [`${now.primary} is the primary`, false];
    this.primary = now.primary ?? this.primary;
    const status = nodeOf(now, now.primary)?.status;
    if (!status?.module_sha256 || status.applied_log_index < before.committed) return;
    if (this.module && this.module !== status.module_sha256) yield [`Another module runs: ${describeModule(status.module)}`, false];
    this.module = status.module_sha256;
  }

  private *writeChanges(now: Agreement): Generator<[string, boolean]> {
    if (!takesWrites(now) || now.isStuck) {
      this.wasInterrupted ||= !takesWrites(now);
      const isOutage = now.service === "stopped" || now.service === "silent";
      if (isOutage && !this.isOutageTold) yield [now.service === "silent" ? "No member responds" : "Writes have stopped", true];
      this.isOutageTold ||= isOutage;
      return;
    }
    const last = this.working;
    // A new epoch interrupts writes, except that in which a chain takes in a node.
    if (last && (this.wasInterrupted || (now.epoch !== last.epoch && now.replicas.length <= last.replicas.length))) {
      const ms = now.time - last.time;
      // A pause that no sample has seen was shorter than the time between two samples.
      const pause = last === this.before ? `less than ${span(Math.ceil(ms / 1_000) * 1_000)}` : `about ${span(Math.max(1_000, ms))}`;
      yield [this.before?.service === "silent" ? `The service responds again, after ${pause}` : `Writes go on, after a pause of ${pause}`, false];
    } else if (this.isOutageTold) {
      yield ["Writes go on", false];
    }
    [this.working, this.wasInterrupted, this.isOutageTold] = [now, false, false];
  }
}
