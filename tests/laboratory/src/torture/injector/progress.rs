//! Liveness checks during faults: the cluster must make progress whenever [`must_make_progress`] says so.

use anyhow::{Context as _, ensure};
use futures::future::join_all;
use replicator_cluster::wait_until;
use test_harness::progress::{MemberCondition, Replication, must_make_progress};

use super::FaultInjector;
use crate::torture::rounds::ACKS_PER_ROUND;

impl FaultInjector<'_> {
    /// Like [`Self::expect_progress`], but succeeds if the active faults exceed the cluster's fault tolerance.
    pub(in crate::torture) async fn demand_progress(&mut self) -> anyhow::Result<()> {
        if !self.is_progress_due().await {
            return Ok(());
        }
        let progress = self.expect_progress().await;
        // Re-check on failure, because a chain may have dropped its last live replica just before the fault.
        if progress.is_err() && self.is_progress_due().await { progress } else { Ok(()) }
    }

    /// Waits until the cluster serves a new write, a linearizable read and more than `ACKS_PER_ROUND` workload
    /// requests. Fails on timeout.
    pub(super) async fn expect_progress(&mut self) -> anyhow::Result<()> {
        let before = self.run.acknowledged();
        self.probe.write_and_read(self.probe_bytes).await.context("no progress")?;
        wait_until("the remaining nodes go on", async || {
            let acknowledged = self.run.acknowledged() - before;
            ensure!(acknowledged > ACKS_PER_ROUND, "no progress: they acknowledged {acknowledged} requests");
            Ok(())
        })
        .await
    }

    pub(super) async fn is_progress_due(&self) -> bool {
        self.is_progress_due_without(&self.left_out().await)
    }

    /// Tells the outage tracker whether a quorum is available, so that writes are expected to succeed.
    pub(super) fn update_majority(&self) {
        self.run.pauses().set_majority(self.is_progress_due_without(&[]));
    }

    fn is_progress_due_without(&self, left_out: &[usize]) -> bool {
        let condition = |index| MemberCondition {
            is_running: !self.down.contains(&index),
            can_write: !self.full.contains(&index) && self.hung != Some(index),
            is_voter: true,
            is_witness: self.cluster[index].witness,
            is_in_chain: !left_out.contains(&index),
        };
        let members: Vec<_> = (0..self.cluster.len()).map(condition).collect();
        let replication = if self.is_chain { Replication::Chain { least_length: 1 } } else { Replication::Majority };
        must_make_progress(replication, &members, |_, _| true) // Torture cuts no link.
    }

    /// Returns the replicas missing from the latest chain configuration that any running node knows. Empty in majority
    /// mode.
    pub(super) async fn left_out(&self) -> Vec<usize> {
        let asked = (0..self.cluster.len()).filter(|index| self.is_chain && !self.down.contains(index));
        let statuses = join_all(asked.map(|index| self.cluster.status(index))).await;
        let chains = statuses.into_iter().filter_map(|status| status.ok()?.chain);
        let Some(chain) = chains.max_by_key(|chain| chain.epoch) else { return Vec::new() };
        let is_left_out =
            |&index: &usize| chain.members.iter().all(|member| member.node_id != self.cluster[index].name);
        self.cluster.replicas().filter(is_left_out).collect()
    }
}
