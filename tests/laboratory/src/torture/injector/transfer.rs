//! Injects leadership transfers, and checks that any rejection is justified. Slow disks and links are no justification.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use replicator_cluster::DEFAULT_TIMEOUT;
use replicator_proto::replicator::v1::TransferPrimaryRequest;

use super::FaultInjector;

impl FaultInjector<'_> {
    /// Transfers leadership to another replica, and measures the outage. `choice` selects the target among the active
    /// replicas.
    ///
    /// The transfer may fail only if the target's disk is full, or if the faults exceed the cluster's tolerance. It is
    /// retried if it raced with another leadership or membership change.
    pub(in crate::torture) async fn transfer(&mut self, choice: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let primary = self.cluster.wait_primary().await?;
            let (before, left_out) = (self.cluster.wait_answers(primary).await?, self.left_out().await);
            let takes_part = |index: &usize| !self.down.contains(index) && !left_out.contains(index);
            let others: Vec<usize> =
                self.cluster.replicas().filter(|index| *index != primary && takes_part(index)).collect();
            if others.is_empty() {
                return Ok(());
            }
            let target = others[choice % others.len()];
            let fault = format!("transfer {} to {}", self.cluster[primary].name, self.cluster[target].name);
            let (answer, outage) = if self.has_lasting_fault() {
                (self.request_transfer(primary, target).await, None)
            } else {
                let (answer, outage) = tokio::join!(self.request_transfer(primary, target), self.outage());
                (answer, Some(outage))
            };
            let refusal = match answer {
                Ok(took) => {
                    self.note(format!("{fault} (answered after {} ms)", took.as_millis()));
                    self.run.statistics().transfer_outages.extend(outage);
                    return self.demand_progress().await;
                }
                Err(refusal) => refusal.context(format!("{fault} failed")),
            };
            self.run.statistics().refused_transfers += 1;
            self.note(format!("{refusal:#}"));
            if self.full.contains(&target) || !self.is_progress_due().await {
                return Ok(());
            }
            // A primary with a full disk transfers leadership on its own, which can race with this transfer.
            let has_met_change = self.wiped.is_some()
                || self.full.contains(&primary)
                || self.cluster.wait_answers(primary).await?.epoch != before.epoch;
            if !has_met_change || began.elapsed() > DEFAULT_TIMEOUT {
                return Err(refusal);
            }
        }
    }

    /// Sends one `TransferPrimary` RPC to the primary, and returns its latency.
    async fn request_transfer(&self, primary: usize, target: usize) -> anyhow::Result<Duration> {
        let mut admin = self.cluster.observer().admin(&self.run.endpoints[primary]).await?;
        let asked = Instant::now();
        let request = TransferPrimaryRequest { node_id: self.cluster[target].name.clone() };
        let answer = tokio::time::timeout(DEFAULT_TIMEOUT, admin.transfer_primary(request)).await;
        answer.with_context(|| format!("no answer within {} s", DEFAULT_TIMEOUT.as_secs()))??;
        Ok(asked.elapsed())
    }
}
