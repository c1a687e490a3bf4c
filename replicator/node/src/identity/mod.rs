//! Establishes the identities of this node and its peers. A replica is identified by its *disk id*, a random id of its
//! data directory (safety rule 1).
//!
//! A *stale copy* of a data directory, such as a reverted virtual machine, may have forgotten votes and
//! acknowledgements, so it must not take part (safety rule 2). Each start increments the directory's *incarnation*.
//! Peers persist that incarnation, and the index up to which the replica's log was durable and committed. A peer that
//! knows a later start or a longer log has seen a newer copy.
//!
//! - [`handshake`] has both ends of the `Hello` RPC, which detects stale copies and exchanges addresses.
//! - [`starting`] decides whom a node greets, before it joins its group and afterwards.
//! - [`joining`] has both ends of a request for membership, and [`membership`] keeps the member list up to date.
//! - [`reaching`] checks connectivity before a bootstrap.
//!
//! A node that restarts as the only voter, or before it knows any member, has nobody to ask. It may run on a stale copy,
//! whose log then keeps growing. Until a member has validated it, it presents the log length at which it started alone
//! ([`Meta::lone_start`](replicator_storage::Meta::lone_start)). It rejects replication messages, and peers that know it
//! reject those that it sends (`Peers::with_validation`). It serves no client from the first call of an unknown replica
//! of its cluster until that replica has responded to a `Hello`.
//!
//! This file validates the headers of all other messages.

mod handshake;
mod joining;
mod membership;
#[cfg(test)]
mod node_tests;
mod reaching;
mod starting;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use replicator_replication::transport::Envelope;
use replicator_types::{ClusterId, DiskId, Incarnation, Lineage};
use tokio::sync::mpsc;

use crate::{
    addresses::Addresses,
    config::NodeConfig,
    error::EnvelopeError,
    folder::NodeFolder,
    repair::NodeLogs,
    replica::{Replica, ReplicaState, RunningReplica},
    requests::Requests,
};

/// The incarnation with which a stopped node requests a read index, to learn whether its cluster works without it.
/// Peers would reject a stale copy's real incarnation, and the request relies on nothing in the data directory.
pub(crate) const STOPPED_NODE: Incarnation = Incarnation(u64::MAX);

/// Identifies this node to its peers, and checks the identity of peers.
pub struct NodeIdentity {
    pub(crate) config: NodeConfig,
    pub disk: DiskId,
    pub incarnation: Incarnation,
    /// A random nonce chosen at startup. It distinguishes this process from another that runs on a copy of the data
    /// directory, with the same incarnation.
    pub(crate) start: u64,
    pub(crate) folder: NodeFolder,
    pub(crate) logs: NodeLogs,
    pub(crate) addresses: Addresses,
    pub(crate) replica: Replica,
    pub(crate) requests: Arc<Requests>,
    /// Tells the startup task of a cluster that has contacted this node while it is uninitialised.
    pub(crate) adoptions: mpsc::Sender<(ClusterId, Lineage)>,
    /// Until this time, peers' log lengths aren't persisted, because a write of `meta` was slow.
    pub(crate) lengths_paused_until: Arc<Mutex<Option<Instant>>>,
    /// The peers that have accepted a `Hello` of this process.
    pub(crate) accepted_by: Mutex<BTreeSet<DiskId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl NodeIdentity {
    /// Checks that a message is addressed to this disk id, cluster and lineage, and isn't from a stale incarnation of
    /// its sender. An uninitialised node adopts the sender's cluster: its disk id is random, so only a cluster that has
    /// added the node knows it.
    ///
    /// # Errors
    /// If a check fails, or this node isn't a running member yet.
    pub fn check_envelope(&self, envelope: &Envelope) -> Result<Arc<RunningReplica>, EnvelopeError> {
        let (name, Envelope { from, to, incarnation, .. }) = (&self.config.name, envelope);
        self.record_call(envelope.history(), *from);
        if *to != self.disk {
            return Err(EnvelopeError::AnotherDisk(format!("{name} is disk {}, not {to}", self.disk)));
        }
        let running = match self.replica.stage() {
            ReplicaState::Running(running) => running,
            ReplicaState::Checking(detail) => return Err(EnvelopeError::NotReady(detail)),
            ReplicaState::Blank(detail) => {
                let _ = self.adoptions.try_send(envelope.history());
                return Err(EnvelopeError::NotReady(detail));
            }
        };
        self.check_history(running.envelope.history(), envelope.history())?;
        if self.folder.dir.meta().peers.get(from).is_some_and(|known| known.incarnation > *incarnation) {
            return Err(EnvelopeError::Refused(format!("disk {from} has restarted since incarnation {incarnation}")));
        }
        let is_removed = || running.member(*from).is_none() && running.member(self.disk).is_some();
        match self.check_validated() {
            // Report a removal only to a peer that has no proof that this node is stale.
            Err(_) if is_removed() && lock(&self.accepted_by).contains(from) => {
                Err(EnvelopeError::Refused(explain_removal(*from)))
            }
            Err(error) if *incarnation != STOPPED_NODE => Err(error),
            _ => Ok(running),
        }
    }

    /// Suspends the service for clients if this node has restarted alone, and the caller `disk` belongs to the same
    /// cluster and lineage but was never a member as far as this data directory knows.
    fn record_call(&self, history: (ClusterId, Lineage), disk: DiskId) {
        let meta = self.folder.dir.meta();
        let is_known = || {
            let is_new_member = || self.replica.running().is_ok_and(|running| running.member(disk).is_some());
            disk == self.disk || meta.has_member(disk) || meta.peers.contains_key(&disk) || is_new_member()
        };
        if meta.lone_start().is_some() && meta.cluster == Some(history) && !is_known() {
            self.replica.unknown_callers.record_call(disk, Instant::now());
        }
    }

    /// Checks that this node may exchange entries, digests and images with its peers.
    ///
    /// # Errors
    /// If it has restarted alone, and no member has validated it yet. It may then be a stale copy, with
    /// committed entries and a state that the real cluster never had.
    pub fn check_validated(&self) -> Result<(), EnvelopeError> {
        match self.folder.dir.meta().lone_start() {
            Some(_) => {
                Err(EnvelopeError::NotReady(format!("no member has validated {} since it started", self.config.name)))
            }
            None => Ok(()),
        }
    }

    /// Like [`Self::check_envelope`], but also requires the sender to be a member. Used for forwarded client requests,
    /// because a non-member would never receive the log entries with their results.
    ///
    /// # Errors
    /// As [`Self::check_envelope`], or if the sender isn't a member.
    pub fn admit_member(&self, envelope: &Envelope) -> Result<Arc<RunningReplica>, EnvelopeError> {
        let running = self.check_envelope(envelope)?;
        if running.member(envelope.from).is_some() {
            return Ok(running);
        }
        Err(match running.member(self.disk) {
            // A node that was just bootstrapped or added hasn't received the membership yet.
            None => EnvelopeError::NotReady("this node doesn't know the members yet".into()),
            Some(_) => EnvelopeError::Refused(explain_removal(envelope.from)),
        })
    }

    /// Rejects a peer of another cluster or lineage, and tells its operator what to do.
    fn check_history(&self, ours: (ClusterId, Lineage), theirs: (ClusterId, Lineage)) -> Result<(), EnvelopeError> {
        if ours == theirs {
            return Ok(());
        }
        let belongs = format!(
            "{} belongs to cluster {} lineage {}, and you to cluster {} lineage {}",
            self.config.name, ours.0, ours.1, theirs.0, theirs.1
        );
        let remedy = ": an operator has begun a new lineage with `replicator recover`. A node of the old one takes part in the new one with --rejoin";
        Err(EnvelopeError::Refused(if ours.0 == theirs.0 { belongs + remedy } else { belongs }))
    }
}

/// Explains that the replica `disk` was removed from the cluster, and what its operator can do.
fn explain_removal(disk: DiskId) -> String {
    format!(
        "disk {disk} is no member of the cluster. Stop its node, or start it with --rejoin and --join to be a new one"
    )
}
