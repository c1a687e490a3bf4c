//! Transfers the primary role, and judges refusals. Slow disks and links excuse none.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use replicator_cluster::PATIENCE;
use replicator_proto::replicator::v1::TransferPrimaryRequest;

use super::FaultInjector;

impl FaultInjector<'_> {
    /// Transfers the primary role to another replica, and measures the outage. `choice` selects one of the replicas
    /// that take part.
    ///
    /// The transfer may only fail if the successor's disk is full, or if the cluster need make no progress. It is
    /// requested again if it has met another change of the primary or of the members.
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
            // A primary with a full disk hands its role over by itself.
            let has_met_change = self.wiped.is_some()
                || self.full.contains(&primary)
                || self.cluster.wait_answers(primary).await?.epoch != before.epoch;
            if !has_met_change || began.elapsed() > PATIENCE {
                return Err(refusal);
            }
        }
    }

    /// Asks the primary once to transfer its role. Returns how long the answer took.
    async fn request_transfer(&self, primary: usize, target: usize) -> anyhow::Result<Duration> {
        let mut admin = self.cluster.observer().admin(&self.run.endpoints[primary]).await?;
        let asked = Instant::now();
        let request = TransferPrimaryRequest { node_id: self.cluster[target].name.clone() };
        let answer = tokio::time::timeout(PATIENCE, admin.transfer_primary(request)).await;
        answer.with_context(|| format!("no answer within {} s", PATIENCE.as_secs()))??;
        Ok(asked.elapsed())
    }
}
