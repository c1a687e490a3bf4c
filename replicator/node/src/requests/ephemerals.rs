//! Forwards the pushes of queries to the other nodes, best-effort: at most once, and dropped if a peer's queue is full.

use std::{
    collections::{HashMap, HashSet},
    mem,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use replicator_machine::Push;
use replicator_replication::Member;
use replicator_types::{DiskId, transmission_time};
use tokio::sync::mpsc;

use super::Requests;
use crate::{
    addresses::Addresses,
    apply::{QUERIES_WAITING_MAX, Work},
    error::EnvelopeError,
    replica::{Replica, RunningReplica},
};

/// Maximum size of the pushes queued for one peer.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Maximum number of pushes accepted in one RPC.
const PUSHES_MAX: usize = 65_536;
/// Base timeout of the RPC that forwards pushes. Their transmission time on a low-bandwidth link is added. There is no
/// retry.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// The pushes queued for one peer.
#[derive(Default)]
struct OutgoingPushes {
    pushes: Vec<Push>,
    bytes: usize,
}

impl OutgoingPushes {
    fn add(&mut self, push: &Push) {
        let bytes = push.payload.len() + mem::size_of::<Push>();
        if self.bytes + bytes <= WAITING_BYTES_MAX {
            self.bytes += bytes;
            self.pushes.push(push.clone());
        }
    }
}

/// Forwards the pushes from `pushed` until shutdown, with at most one RPC in flight per peer.
pub(crate) async fn forward_pushes(replica: Replica, addresses: Addresses, mut pushed: mpsc::Receiver<Vec<Push>>) {
    let mut waiting: HashMap<DiskId, OutgoingPushes> = HashMap::new();
    let mut busy: HashSet<DiskId> = HashSet::new();
    let mut sending = FuturesUnordered::new();
    let mut groups = Vec::new();
    loop {
        tokio::select! {
            taken = pushed.recv_many(&mut groups, QUERIES_WAITING_MAX) => if taken == 0 {
                return;
            },
            Some(disk) = sending.next() => drop(busy.remove(&disk)),
        }
        assert_eq!(sending.len(), busy.len(), "each busy peer has one RPC in flight");
        let Ok(running) = replica.running() else {
            groups.clear();
            continue;
        };
        let members = running.members();
        waiting.retain(|disk, _| members.iter().any(|member| member.disk == *disk));
        for member in members.iter().filter(|member| member.disk != running.envelope.from && !member.witness) {
            let peer = waiting.entry(member.disk).or_default();
            groups.iter().flatten().for_each(|push| peer.add(push));
            if peer.pushes.is_empty() || !busy.insert(member.disk) {
                continue;
            }
            let pushes = mem::take(peer).pushes;
            sending.push(send_pushes(running.clone(), addresses.clone(), member.clone(), pushes));
        }
        groups.clear();
    }
}

async fn send_pushes(running: Arc<RunningReplica>, addresses: Addresses, member: Member, pushes: Vec<Push>) -> DiskId {
    if let Ok(channel) = addresses.member(&member) {
        let bound = RPC_TIMEOUT + transmission_time(pushes.iter().map(|push| push.payload.len()).sum());
        let pushes = pushes.into_iter().map(|push| (push.to, push.payload)).collect();
        if let Err(error) = channel.deliver_pushes(running.envelope_to(member.disk), pushes, bound).await {
            tracing::debug!(%error, peer = member.node, "ephemeral pushes were lost");
        }
    }
    member.disk
}

impl Requests {
    /// Delivers the pushes of another node's queries to this node's subscribers.
    ///
    /// # Errors
    /// If the message has more pushes than a correct node would send.
    pub async fn on_deliver(&self, pushes: Vec<Push>) -> Result<(), EnvelopeError> {
        if pushes.len() > PUSHES_MAX {
            return Err(EnvelopeError::Refused(format!("{} pushes; at most {PUSHES_MAX} are taken", pushes.len())));
        }
        self.applier.send_work(Work::Deliver(pushes)).await;
        Ok(())
    }
}
