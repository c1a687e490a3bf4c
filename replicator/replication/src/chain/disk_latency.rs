//! Measures how fast the disks of all replicas are, because every write in a chain waits for the slowest member.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use replicator_chain::SLOW_LATENCY;
use replicator_storage::Log;
use replicator_types::{
    DiskId,
    codec::{self, Format},
};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc::UnboundedSender, watch};

use super::Input;
use crate::{
    ChainView, GroupView, Member,
    transport::{Envelope, Peers},
};

/// The pause between two measurements.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a peer may work on its answer. The transport adds the measured round trips.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// A question from one node of a chain to another. Older programs refuse questions that they don't know, so the sender
/// must manage without an answer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChainQuestion {
    /// Asks how long the node's disk currently takes to make a write durable. The answer is a [`Duration`].
    DiskLatency,
}

impl Format for ChainQuestion {
    const WHAT: &'static str = "question of a chain";
    /// Distinguishes these questions from those of the configuration group, which arrive through the same call and have
    /// lower versions.
    const VERSION: u8 = 128;
}

/// Measures the write latency of this node's disk, and on the coordinator that of all replicas' disks.
pub(super) struct DiskWatch {
    pub(super) peers: Peers,
    /// The envelope of this disk's questions. The receiver is filled in for each of them.
    pub(super) envelope: Envelope,
    pub(super) log: Arc<dyn Log>,
    pub(super) view: watch::Receiver<GroupView>,
    pub(super) chain: watch::Receiver<ChainView>,
    pub(super) inputs: UnboundedSender<Input>,
}

impl DiskWatch {
    /// Logs when this node's disk becomes slow and when it is fast again. While this node coordinates the chain, it
    /// also reports the latencies of all replicas' disks to the coordinator. Runs until the driver ends.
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
            if coordinator == Some(self.envelope.from) {
                let members = self.view.borrow().members.clone();
                let asked = members.iter().filter(|member| !member.witness).map(|member| self.latency_of(member));
                let latencies = join_all(asked).await.into_iter().flatten().collect();
                let _ = self.inputs.send(Input::DiskLatencies(latencies)); // Fails only when the node ends.
            }
        }
    }

    /// Returns the latency of a replica's disk, or None if the replica doesn't answer.
    async fn latency_of(&self, member: &Member) -> Option<(DiskId, Duration)> {
        if member.disk == self.envelope.from {
            return Some((member.disk, self.log.flush_time()));
        }
        let channel = self.peers.member(member.disk, &member.peer_address).ok()?;
        let envelope = Envelope { to: member.disk, ..self.envelope };
        let question = codec::encode(&ChainQuestion::DiskLatency).into();
        let latency = channel.strategy(envelope, question, ANSWER_MAX).await.ok()?;
        Some((member.disk, latency))
    }
}
