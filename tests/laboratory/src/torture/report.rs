//! The report that `laboratory torture` prints.

use std::time::Duration;

use anstyle::AnsiColor;
use replicator_cli::{
    Failure,
    output::{self, Format},
    status::ReplicaComparison,
};
use replicator_dev::cluster_layout::ClusterLayout;
use serde_json::{Value, json};
use test_harness::load::Counts;

use super::{pauses::Pause, statistics::Statistics, swaps::SwapCounts};

pub(super) struct Report {
    pub(super) seed: u64,
    pub(super) rounds: u32,
    pub(super) layout: ClusterLayout,
    pub(super) counts: Counts,
    pub(super) statistics: Statistics,
    pub(super) longest_pause: Pause,
    /// Descriptions of the first defects of each kind.
    pub(super) defects: Vec<String>,
    /// The comparison of the replicas at the end.
    pub(super) verdict: ReplicaComparison,
    /// Module swap statistics. `None` without `--swap`.
    pub(super) swaps: Option<SwapCounts>,
    /// How often all of the cluster's limits were raised and lowered. None without `--limits`.
    pub(super) limit_cycles: Option<u64>,
    pub(super) seconds: f64,
}

impl Report {
    pub(super) fn is_clean(&self) -> bool {
        self.defects.is_empty() && self.replicas_are_equal()
    }

    fn replicas_are_equal(&self) -> bool {
        matches!(self.verdict, ReplicaComparison::Equal { replicas, .. } if replicas == self.layout.replicas)
    }

    fn digests(&self) -> &'static str {
        match &self.verdict {
            ReplicaComparison::Equal { .. } if self.replicas_are_equal() => "equal",
            ReplicaComparison::Differ(_) => "DIFFER",
            ReplicaComparison::Equal { .. } | ReplicaComparison::Unknown(_) => "UNKNOWN",
        }
    }

    pub(super) fn print(&self, format: Format) -> Result<(), Failure> {
        output::print(format, self.json(), || self.text())
    }

    fn json(&self) -> Value {
        let Self { counts, statistics, .. } = self;
        let ms = |outages: &[Duration]| outages.iter().map(Duration::as_millis).collect::<Vec<_>>();
        let swaps = self.swaps.as_ref().map(|swaps| {
            json!({
                "switches": swaps.switches, "found_again": swaps.found_again, "refused": swaps.refused,
                "longest_pause_ms": swaps.longest_pause.as_secs_f64() * 1e3,
            })
        });
        json!({
            "seed": self.seed, "rounds": self.rounds, "nodes": self.layout.nodes(), "mode": self.layout.to_string(),
            "acknowledged": counts.acknowledged, "lost": counts.lost, "doubled": counts.doubled, "unknown": counts.unknown,
            "stale": counts.stale, "reads": counts.reads, "pushes": counts.pushes, "missing": counts.missing,
            "phantom": counts.phantom, "disordered": counts.disordered, "expired": counts.expired, "refused": statistics.refused_copies,
            "longest_pause_ms": self.longest_pause.duration.as_millis(), "longest_pause_faults": self.longest_pause.faults,
            "outages_ms": ms(&statistics.outages), "transfer_outages_ms": ms(&statistics.transfer_outages),
            "catch_ups": {
                "log": statistics.caught_up_by_log, "whole_state": statistics.caught_up_by_image, "untold": statistics.catch_ups_unexplained,
            },
            "swaps": swaps, "limit_cycles": self.limit_cycles, "images": statistics.images.len(), "folder_bytes_max": statistics.folder_bytes_max,
            "refused_transfers": statistics.refused_transfers, "wiped": statistics.wiped,
            "disks_filled": statistics.filled, "full_disks_noticed": statistics.noticed,
            "digests": self.digests(), "verdict": self.verdict.to_string(), "defects": self.defects, "seconds": self.seconds,
        })
    }

    fn text(&self) -> String {
        let Counts {
            acknowledged,
            lost,
            doubled,
            unknown,
            stale,
            reads,
            pushes,
            missing,
            phantom,
            disordered,
            expired,
        } = &self.counts;
        let Statistics { refused_copies, caught_up_by_log, caught_up_by_image, refused_transfers, .. } =
            &self.statistics;
        let Statistics { wiped, filled, noticed, images, folder_bytes_max, .. } = &self.statistics;
        let red = output::paint(AnsiColor::Red);
        let mut lines: Vec<String> = self.defects.iter().map(|defect| format!("{red}✗{red:#} {defect}")).collect();
        let colour = output::paint(if self.is_clean() { AnsiColor::Green } else { AnsiColor::Red });
        lines.push(format!(
            "{colour}acknowledged={acknowledged} lost={lost} doubled={doubled} unknown={unknown} stale={stale} reads={reads} \
             pushes={pushes} missing={missing} phantom={phantom} disordered={disordered} expired={expired} digests={} seconds={:.1}{colour:#}",
            self.digests(),
            self.seconds
        ));
        let Pause { duration, faults } = &self.longest_pause;
        lines.push(format!(
            "the longest time without an acknowledged write while a majority lived: {} ms ({faults})",
            duration.as_millis()
        ));
        for (outages, when, one) in [
            (&self.statistics.outages, "after the death of one replica", "death"),
            (&self.statistics.transfer_outages, "during a transfer of the primary role", "transfer"),
        ] {
            let mut sorted = outages.clone();
            sorted.sort_unstable();
            let Some(longest) = sorted.last() else { continue };
            lines.push(format!(
                "{when}, nothing was acknowledged for {} ms (median of {}), at most {} ms",
                sorted[sorted.len() / 2].as_millis(),
                output::count(sorted.len(), one),
                longest.as_millis()
            ));
        }
        lines.push(format!(
            "restarted replicas that caught up by the log: {caught_up_by_log}; by an image of the whole state: {caught_up_by_image}; {} seen; \
             no node's folder was larger than {}",
            output::count(images.len(), "image"),
            output::bytes(*folder_bytes_max)
        ));
        if let Some(SwapCounts { switches, found_again, refused, longest_pause }) = &self.swaps {
            lines.push(format!(
                "module switches: {switches}, {found_again} of them confirmed by a repeated request after a lost answer; refused as not ready, and repeated: \
                 {refused}; the longest pause of a state machine was {:.1} ms",
                longest_pause.as_secs_f64() * 1e3
            ));
        }
        if let Some(cycles) = self.limit_cycles {
            lines.push(format!("times that each limit was raised and lowered: {cycles}"));
        }
        if *refused_transfers > 0 {
            lines.push(format!("transfers refused, and requested again: {refused_transfers}"));
        }
        if *wiped > 0 {
            lines.push(format!("folders deleted: {wiped}"));
        }
        if *filled > 0 {
            lines.push(format!(
                "disks filled: {filled}, noticed by their nodes: {noticed}; copies of requests refused because of it: {refused_copies}"
            ));
        }
        lines.push(self.verdict.to_string());
        lines.join("\n")
    }
}
