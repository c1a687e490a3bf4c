// The last hour, which each node keeps in memory.

import { useRef } from "preact/hooks";

import { ask } from "../api";
import { describeLimit } from "../operate/limit-units";
import { LoadStatus, useLoad } from "../view/load";
import { bytes, count, percent, rounded, seconds, span } from "../view/units";
import { Chart } from "./chart";
import { append, latest, Metrics, type NodeMetrics } from "./metrics";

const REFRESH_MS = 10_000;
const HOUR_S = 3_600;
const SLOW_S = "0.128";

export function History() {
  const known = useRef<NodeMetrics[]>([]);
  // Each load requests only the samples since the last one.
  const fetchMetrics = async (signal: AbortSignal) => {
    const latest = Math.min(...known.current.map(({ times_ms }) => times_ms.at(-1)!));
    const last = known.current.length > 0 ? Math.ceil(Math.min(HOUR_S, (Date.now() - latest) / 1_000 + 60)) : HOUR_S;
    const { nodes } = await ask<{ nodes: NodeMetrics[] }>(["metrics", "--last", String(last)], { signal });
    const answers = nodes.filter(({ times_ms }) => times_ms?.length > 0);
    known.current = append(known.current, answers, Date.now() - HOUR_S * 1_000).filter(({ times_ms }) => times_ms.length > 0);
    return new Metrics(known.current);
  };
  const load = useLoad("metrics", fetchMetrics, { refreshMs: REFRESH_MS });
  return (
    <section class="history" aria-label="The last hour">
      <h2>The last hour</h2>
      <LoadStatus load={load} />
      {load.value && <Charts metrics={load.value} />}
    </section>
  );
}

function Charts({ metrics }: { metrics: Metrics }) {
  const { times, nodes } = metrics;
  const slowest = (part: string, histogram = "replicator_request_duration_seconds") => metrics.quantile(histogram, part, 0.99);
  const execution = "replicator_execution_duration_seconds";
  const executed = (part: string) => metrics.rate(`${execution}_count{part="${part}"}`);
  const slow = (part: string) => {
    const [all, fast] = [executed(part), metrics.rate(`${execution}_bucket{part="${part}",le="${SLOW_S}"}`)];
    return all.map((value, at) => value && Math.max(0, (value - (fast[at] ?? 0)) * 60));
  };
  const flushes = "replicator_fsync_duration_seconds";
  const logs = [...new Set(metrics.labels(`${flushes}_count`).map((labels) => labels.match(/part="(.*?)"/)?.[1] ?? ""))];
  const limits = metrics.labels("replicator_limit_used_ratio");
  const labelOf = (labels: string) => describeLimit(labels.match(/="(.*?)"/)?.[1] ?? labels).label.toLowerCase();
  // A witness has no memory for a module.
  const perNode = (metric: string) => nodes.map((name) => ({ name, values: metrics.values(name, metric) })).filter(({ values }) => latest(values));
  return (
    <>
      <div class="charts">
        <Chart title="Answered requests per second" times={times} format={rounded} atLeast={10} lines={[
          { name: "writes", values: metrics.rate('replicator_requests_total{outcome="done"}') },
          { name: "queries", values: executed("query") },
        ]} />
        <Chart title="Latency: 99 % of the writes took at most" times={times} format={seconds} lines={[
          { name: "in the queue", values: slowest("queued") },
          { name: "replication", values: slowest("replicated") },
          { name: "execution", values: slowest("request", execution) },
        ]} />
        <Chart title="99 % of the disk flushes took at most" times={times} format={seconds} lines={logs.map((log) => ({ name: log, values: slowest(log, flushes) }))} />
        <Chart title="Slow executions per minute (over 0.1 s)" times={times} format={rounded} atLeast={5} lines={[
          { name: "requests", values: slow("request") },
          { name: "queries", values: slow("query") },
        ]} />
        <Chart title="Memory of the module" times={times} format={bytes} lines={perNode("replicator_module_memory_bytes")} />
        <Chart title="Used share of the limits" times={times} format={percent} atLeast={1} lines={limits.map((limit) => ({ name: labelOf(limit), values: metrics.highest(`replicator_limit_used_ratio${limit}`) }))} />
        <Chart title="Free disk space" times={times} format={bytes} lines={perNode("replicator_disk_free_bytes")} />
        <Chart title="Sessions and connections" times={times} format={count} lines={[
          { name: "sessions", values: metrics.highest("replicator_sessions") },
          { name: "busy connections", values: metrics.highest('replicator_connections{state="busy"}') },
        ]} />
      </div>
      <Safety metrics={metrics} />
    </>
  );
}

/** Backups, images and certificates of each node. */
function Safety({ metrics }: { metrics: Metrics }) {
  const at = (node: string, metric: string) => latest(metrics.values(node, metric)) ?? 0;
  const since = (time: number) => (time > 0 ? `${span(Date.now() - time * 1_000)} ago` : "never");
  const certificates = metrics.labels("replicator_certificate_expiry_timestamp_seconds");
  return (
    <div class="scrolled">
      <table>
        <thead>
          <tr>
            <th>Node</th>
            <th>Continuous backup</th>
            <th>Last saved snapshot</th>
            <th>Last image</th>
            <th>Certificate expires</th>
          </tr>
        </thead>
        <tbody>
          {metrics.nodes.map((node) => {
            const expiries = certificates.map((labels) => at(node, `replicator_certificate_expiry_timestamp_seconds${labels}`)).filter(Boolean);
            return (
              <tr key={node}>
                <td>{node}</td>
                <td>{since(at(node, "replicator_backup_timestamp_seconds"))}</td>
                <td>{since(at(node, "replicator_saved_snapshot_timestamp_seconds"))}</td>
                <td>{since(at(node, "replicator_image_timestamp_seconds"))}</td>
                <td>{expiries.length > 0 ? `in ${span(Math.min(...expiries) * 1_000 - Date.now())}` : "no TLS"}</td>
              </tr>
            );
          })}
        </tbody>
      </table>
    </div>
  );
}
