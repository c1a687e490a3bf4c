//! Monitors the replicas' fsync latency, because every write in a chain waits for the slowest member.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use replicator_chain::SLOW_LATENCY;
use replicator_storage::Log;
use replicator_types::DiskId;
use tokio::sync::{mpsc::UnboundedSender, watch};

use super::{
    Input,
    questions::{ChainLinks, ChainQuestion},
};
use crate::{ChainView, GroupView, Member};

/// Interval between measurements.
const PERIOD: Duration = Duration::from_secs(1);
/// Timeout of the `DiskLatency` RPC. The transport adds an allowance for network latency.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The task that monitors this node's fsync latency and, on the coordinator, that of all replicas.
pub(super) struct DiskWatch {
    pub(super) links: ChainLinks,
    pub(super) log: Arc<dyn Log>,
    pub(super) view: watch::Receiver<GroupView>,
    pub(super) chain: watch::Receiver<ChainView>,
    pub(super) inputs: UnboundedSender<Input>,
}

impl DiskWatch {
    /// Logs when this node's disk becomes slow or recovers, with hysteresis. On the coordinator, also collects all
    /// replicas' fsync latencies for the driver. Runs until the driver stops.
    pub(super) async fn run(self) {
        let mut was_slow = false;
        while !self.inputs.is_closed() {
            tokio::time::sleep(PERIOD).await;
            let latency = self.log.flush_time();
            let is_slow = latency >= if was_slow { SLOW_LATENCY / 2 } else { SLOW_LATENCY };
            if is_slow && !was_slow {
                tracing::warn!(latency_ms = latency.as_millis(), "this node's disk is slow to make writes durable");
            } else if was_slow && !is_slow {
                tracing::info!(latency_ms = latency.as_millis(), "this node's disk is fast again");
            }
            was_slow = is_slow;
            let coordinator = self.chain.borrow().coordinator;
            if coordinator == Some(self.links.envelope.from) {
                let members = self.view.borrow().members.clone();
                let asked = members.iter().filter(|member| !member.witness).map(|member| self.latency_of(member));
                let latencies = join_all(asked).await.into_iter().flatten().collect();
                let _ = self.inputs.send(Input::DiskLatencies(latencies)); // Fails only when the node ends.
            }
        }
    }

    /// Returns `member`'s fsync latency, or `None` if the RPC fails.
    async fn latency_of(&self, member: &Member) -> Option<(DiskId, Duration)> {
        if member.disk == self.links.envelope.from {
            return Some((member.disk, self.log.flush_time()));
        }
        let latency = self.links.ask(member, ChainQuestion::DiskLatency, ANSWER_MAX).await.ok()?;
        Some((member.disk, latency))
    }
}
