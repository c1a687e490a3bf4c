// The cluster as it is now, the last two minutes, and what has happened in them.

import { batch, signal } from "@preact/signals";

import { type Faults, loadFaults, NO_CONSOLE, run } from "../api";
import { agree, type Agreement } from "./agreement";
import { ChangeLog, type ClusterEvent } from "./changes";
import type { Rate } from "./rates";
import type { BackupStore, Sample } from "./status";

/** Seconds between two samples. A failover takes less than one. */
const PERIOD_S = "0.5";
/** The same while nobody sees the page. */
const HIDDEN_PERIOD_S = "5";
/** How long rates are shown. */
export const SHOWN_MS = 120_000;
/** How long `status --watch` waits for a node that hangs. */
const HANG_MS = 1_000;
const RETRY_MS = 1_000;
/** Without a sample for this long, the console or the connection to it hangs. A sample takes a few seconds at most. */
const SAMPLE_TIMEOUT_MS = 30_000;
const EVENTS_MAX = 50;

/** Undefined before the first sample, and while there is {@link trouble}. */
export const cluster = signal<Agreement>();
export const backups = signal<BackupStore[]>([]);
export const rates = signal<Rate[]>([]);
/** The newest event is the first. */
export const events = signal<ClusterEvent[]>([]);
/** Why the page can't show the cluster. */
export const trouble = signal("");
/** What is broken on purpose. Null if the cluster isn't a demo. */
export const faults = signal<Faults | null>(null);
/** When the demo's load was last changed. */
export const loadSince = signal(0);

const changes = new ChangeLog();
/** The agreement at the last sample, which outlasts {@link trouble}. */
let before: Agreement | undefined;

/** Watches the cluster until the page is closed. */
export async function watch() {
  for (;;) {
    const shownOrHidden = new AbortController();
    const { signal } = shownOrHidden;
    document.addEventListener("visibilitychange", () => shownOrHidden.abort(), { signal });
    const startTimeout = () => setTimeout(() => showTrouble(NO_CONSOLE), SAMPLE_TIMEOUT_MS);
    let timeout = startTimeout();
    try {
      await updateFaults(loadFaults());
      let lastAskedMs: number | undefined;
      for await (const output of run(["status", "--watch", document.hidden ? HIDDEN_PERIOD_S : PERIOD_S], { signal })) {
        const sample = output as Sample;
        clearTimeout(timeout);
        timeout = startTimeout();
        if (faults.value) void updateFaults(loadFaults()).catch(() => {});
        // The other nodes have answered before the wait for one that hangs.
        const ageMs = sample.nodes.some((node) => "error" in node && node.error.includes("in time")) ? HANG_MS : 0;
        // The command's clock gives the period, because a busy browser reads several samples at once.
        const askedMs = sample.elapsed_ms - ageMs;
        batch(() => take(sample, Math.max(Date.now() - ageMs, (before?.time ?? 0) + 1), askedMs - (lastAskedMs ?? askedMs)));
        lastAskedMs = askedMs;
      }
    } catch (error) {
      if (signal.aborted) continue;
      showTrouble((error as Error).message);
    } finally {
      clearTimeout(timeout);
    }
    shownOrHidden.abort();
    await new Promise((done) => setTimeout(done, RETRY_MS));
  }
}

/** Replaces the last picture of the cluster, which may be wrong by now. */
function showTrouble(message: string) {
  batch(() => {
    [trouble.value, cluster.value, backups.value] = [message, undefined, []];
  });
}

/** `periodMs` is the time since the sample before. It is 0 for the first sample of a command. */
function take(sample: Sample, time: number, periodMs: number) {
  const now = agree(sample, time, faults.value, before);
  if (periodMs > 0 && before?.history === now.history) {
    // Entries that were committed while no node answered belong to an unknown time.
    const entries = before.service === "silent" || before.committed === 0 ? 0 : now.committed - before.committed;
    rates.value = [...rates.value, { time: now.time, perSecond: (entries * 1_000) / periodMs }].filter(({ time }) => now.time - time < SHOWN_MS);
  }
  addEvents(changes.take(now));
  cluster.value = before = now;
  backups.value = sample.backup_stores ?? [];
  trouble.value = "";
}

function addEvents(news: ClusterEvent[]) {
  if (news.length > 0) events.value = [...news.reverse(), ...events.value].slice(0, EVENTS_MAX);
}

let [requestsSent, newestAnswered] = [0, 0];

/** Shows the faults that a request returns, unless a later request has been answered before it. */
export async function updateFaults(request: Promise<Faults | null> | Faults) {
  const number = ++requestsSent;
  const now = await request;
  if (number < newestAnswered) return;
  newestAnswered = number;
  if (now?.load !== faults.value?.load) loadSince.value = Date.now();
  if (JSON.stringify(now) !== JSON.stringify(faults.value)) faults.value = now;
}
