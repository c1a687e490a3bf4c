//! Handles the `Hello` and `Join` RPCs of starting and joining peers, and validates the headers of peers' messages.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use replicator_machine::Rules;
use replicator_replication::{
    Member, Placement, steward,
    transport::{Envelope, Hello, HelloAnswer, Join, JoinAnswer},
};
use replicator_storage::{KnownDisk, Log as _, StorageError};
use replicator_types::{ClusterId, Incarnation, Lineage, LogIndex, is_planted};

use super::{NodeIdentity, joining::explain_low_level};
use crate::{
    config::{CHAIN_NEEDS_VOTES, Mode},
    error::EnvelopeError,
    folder::blocking,
    replica::{ReplicaState, RunningReplica},
};

/// Base timeout of the RPC that requests a joining node's supported feature level.
const LEVEL_MAX: Duration = Duration::from_secs(1);
/// A write of `meta` that takes this long is slow. Peers report their log lengths every few seconds. On a slow disk,
/// persisting every report would build a backlog that delays votes and promises.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// After a slow write of `meta` that took `t`, peers' log lengths aren't persisted for `PAUSE_FACTOR * t`.
const PAUSE_FACTOR: u32 = 5;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl NodeIdentity {
    /// Responds to a peer's `Hello` with the incarnation and log length that this node has recorded for the peer's disk
    /// id. If the peer is a member, its new incarnation is persisted first (safety rule 2).
    ///
    /// # Errors
    /// If the peer belongs to another cluster or lineage, or `meta` can't be written.
    pub async fn on_hello(&self, hello: Hello) -> Result<HelloAnswer, EnvelopeError> {
        let meta = self.folder.dir.meta();
        if let (Some(theirs), Some(ours)) = (hello.cluster, meta.cluster)
            && theirs != ours
        {
            return Err(EnvelopeError::Refused(self.describe_other_history(ours, theirs)));
        }
        let member = meta.members.iter().any(|member| member.disk == hello.disk);
        let known = meta.peers.get(&hello.disk).copied();
        let matched = self.replica.running().ok().and_then(|running| {
            let progress = running.strategy.progress();
            let matched = progress.matched.into_iter().find(|(disk, _)| *disk == hello.disk)?;
            Some(matched.1.min(progress.committed?)) // A new primary may still truncate entries above the commit index.
        });
        let known_durable = known.map_or(LogIndex(0), |known| known.durable).max(matched.unwrap_or_default());
        let floor = known_durable.max(hello.floor);
        let stores_length =
            lock(&self.lengths_paused_until).is_none_or(|until| until <= Instant::now() || is_planted("busy-meta"));
        let newer =
            known.is_none_or(|known| known.incarnation < hello.incarnation || (stores_length && known.durable < floor));
        if member {
            self.addresses.on_reported_address(&hello.node, &hello.peer_address);
        } else if hello.cluster.is_some() && hello.cluster == meta.cluster {
            self.remember_stranger(&hello);
        }
        // Record only members, because anybody can claim any disk id.
        if member && newer && hello.cluster == meta.cluster {
            let storing = self.remember_disk(&hello, floor);
            if known.is_none_or(|known| known.incarnation < hello.incarnation) {
                storing.await?;
            } else if let Ok(stored) = tokio::time::timeout(SLOW_WRITE, storing).await {
                stored?; // A log length may be persisted late: a slow disk must not make this node look dead.
            }
        }
        let last_log_index = self.logs.last_index();
        // For a retried `Hello`, report the preceding incarnation. Otherwise the peer would mistake its own start for
        // another copy's start.
        let repeated = known.is_some_and(|known| (known.incarnation, known.start) == (hello.incarnation, hello.start));
        let known_incarnation = match known {
            Some(_) if repeated => Incarnation(hello.incarnation.0.saturating_sub(1)),
            Some(known) => known.incarnation,
            None => Incarnation(0),
        };
        let same_name = meta.members.iter().any(|member| member.node == hello.node && member.disk != hello.disk);
        // On a slow disk, `meta` lags seconds behind the group's membership, so check both.
        let is_listed = |running: Arc<RunningReplica>| running.members().iter().any(|it| it.disk == hello.disk);
        let member = member || self.replica.running().is_ok_and(is_listed);
        Ok(HelloAnswer {
            cluster: meta.cluster,
            node: self.config.name.to_string(),
            disk: self.disk,
            known_incarnation,
            known_durable,
            last_log_index,
            // If this node's log is shorter than the peer's, it may lack the entry that added the peer. So it can't
            // conclude that the peer was replaced.
            replaced: hello.cluster.is_some() && same_name && !member && last_log_index >= hello.last_log_index,
            disk_full: !self.logs.application.capacity().open,
        })
    }

    /// Explains why a peer of another cluster or lineage is rejected, and what its operator can do.
    fn describe_other_history(&self, ours: (ClusterId, Lineage), theirs: (ClusterId, Lineage)) -> String {
        let belongs = format!(
            "{} belongs to cluster {} lineage {}, and you to cluster {} lineage {}",
            self.config.name, ours.0, ours.1, theirs.0, theirs.1
        );
        let recovered = "an operator has begun a new lineage with `replicator recover`";
        match self.requests.applied().borrow().lineages.contains(&theirs.1) {
            _ if ours.0 != theirs.0 => belongs,
            true => format!(
                "{belongs}: {recovered}, and yours is of before. Start your node with --rejoin, to take part in the new one"
            ),
            false => format!("{belongs}: {recovered}. A node of the old one takes part in the new one with --rejoin"),
        }
    }

    /// Persists the incarnation of `hello`'s sender, and its `durable` log index. Neither value ever decreases.
    async fn remember_disk(&self, hello: &Hello, durable: LogIndex) -> Result<(), StorageError> {
        let (folder, disk, paused_until) = (self.folder.clone(), hello.disk, self.lengths_paused_until.clone());
        let memory = KnownDisk { incarnation: hello.incarnation, start: hello.start, durable };
        blocking(move || {
            let began = Instant::now();
            let stored = folder.update_promises(|meta| {
                if meta.members.iter().all(|member| member.disk != disk) {
                    return; // The peer was removed in the meantime.
                }
                let kept = meta.peers.entry(disk).or_insert(memory);
                if kept.incarnation < memory.incarnation {
                    (kept.incarnation, kept.start) = (memory.incarnation, memory.start);
                }
                // A different nonce means another start, possibly of a copy of the peer's data directory. It must not
                // raise the recorded log length.
                if kept.start == memory.start {
                    kept.durable = kept.durable.max(memory.durable);
                }
            });
            // This runs even if the caller has timed out.
            if began.elapsed() >= SLOW_WRITE {
                *lock(&paused_until) = Some(Instant::now() + PAUSE_FACTOR * began.elapsed());
            }
            stored
        })
        .await
    }

    /// Checks that a message is addressed to this disk id, cluster and lineage, and isn't from a stale incarnation of
    /// its sender. An uninitialised node adopts the sender's cluster: its disk id is random, so only a cluster that has
    /// added the node knows it.
    ///
    /// # Errors
    /// If a check fails, or this node isn't a running member yet.
    pub fn check_envelope(&self, envelope: &Envelope) -> Result<Arc<RunningReplica>, EnvelopeError> {
        if envelope.to != self.disk {
            return Err(EnvelopeError::AnotherDisk(format!(
                "{} is disk {}, not {}",
                self.config.name, self.disk, envelope.to
            )));
        }
        let stage = self.replica.stage();
        let running = match stage {
            ReplicaState::Running(running) => running,
            ReplicaState::Checking(detail) => return Err(EnvelopeError::NotReady(detail)),
            ReplicaState::Blank(detail) => {
                let _ = self.adoptions.try_send((envelope.cluster, envelope.lineage));
                return Err(EnvelopeError::NotReady(detail));
            }
        };
        let (ours, theirs) = (running.envelope.history(), envelope.history());
        if ours != theirs {
            return Err(EnvelopeError::Refused(self.describe_other_history(ours, theirs)));
        }
        let known = self.folder.dir.meta().peers.get(&envelope.from).map(|known| known.incarnation);
        if known.is_some_and(|known| known > envelope.incarnation) {
            return Err(EnvelopeError::Refused(format!(
                "disk {} has restarted since incarnation {}",
                envelope.from, envelope.incarnation
            )));
        }
        Ok(running)
    }

    /// Like [`Self::check_envelope`], but also requires the sender to be a member. Used for forwarded client requests,
    /// because a non-member would never receive the log entries with their results.
    ///
    /// # Errors
    /// As [`Self::check_envelope`], or if the sender isn't a member.
    pub fn admit_member(&self, envelope: &Envelope) -> Result<Arc<RunningReplica>, EnvelopeError> {
        let running = self.check_envelope(envelope)?;
        let members = running.members();
        if members.iter().any(|member| member.disk == envelope.from) {
            return Ok(running);
        }
        if members.iter().all(|member| member.disk != self.disk) {
            // A node that was just bootstrapped or added hasn't received the membership yet.
            return Err(EnvelopeError::NotReady("this node doesn't know the members yet".into()));
        }
        Err(EnvelopeError::Refused(format!(
            "disk {} is no member of the cluster. Stop its node, or start it with --rejoin and --join to be a new one",
            envelope.from
        )))
    }

    /// Handles a node's request to become a member, or to update its addresses or placement in the membership.
    pub async fn on_join(&self, join: Join) -> JoinAnswer {
        let Ok(running) = self.replica.running() else {
            return JoinAnswer { detail: "this node has no cluster yet".into(), ..JoinAnswer::default() };
        };
        if running.members().iter().any(|member| member.disk == join.disk) && join.disk != self.disk {
            self.addresses.on_reported_address(&join.node, &join.peer_address);
        }
        let cluster = Some(running.envelope.history());
        let refusal = match join.chain == (self.config.mode == Mode::Chain) {
            true => self.refuses_settings(&running, &join, running.is_primary()).await,
            false => Some(format!("the cluster replicates by {0}: its node needs mode = \"{0}\"", self.config.mode)),
        };
        match refusal {
            Some(detail) => JoinAnswer { cluster, detail, ..JoinAnswer::default() },
            None => JoinAnswer { cluster, ..steward::on_join(&*running.strategy, join).await },
        }
    }

    /// Explains why `member`'s settings or program version prevent an operator from adding it. `None` if no obstacle is
    /// known.
    pub async fn check_invitation(&self, member: &Member) -> Option<String> {
        let (running, knows_level) = (self.replica.running().ok()?, self.requests.health.get().started);
        self.refuses_settings(&running, &Join::inviting(member, self.config.mode == Mode::Chain), knows_level).await
    }

    /// Explains why the joining node's placement or program version doesn't suit this cluster. The feature level is
    /// checked only if `knows_level`, meaning that this node's applied level can be relied on.
    async fn refuses_settings(&self, running: &RunningReplica, join: &Join, knows_level: bool) -> Option<String> {
        let (never_votes, level) = (join.placement == Placement::NeverVotes, self.requests.applied().borrow().level);
        match self.config.mode {
            Mode::Chain if never_votes => Some(CHAIN_NEEDS_VOTES.to_owned()),
            _ if !knows_level => None,
            _ if never_votes && level < Placement::LEVEL => Some(explain_low_level("votes = false")),
            _ => self.refuses_program(running, join).await,
        }
    }

    /// Explains that a new node's program doesn't support the cluster's feature level. `None` if it does, if the node
    /// is already a member, or if it doesn't respond.
    async fn refuses_program(&self, running: &RunningReplica, join: &Join) -> Option<String> {
        let level = self.requests.applied().borrow().level;
        let is_member = running.members().iter().any(|member| member.disk == join.disk);
        if Rules::at(level) == Rules::FIRST || is_member || join.peer_address.is_empty() {
            return None;
        }
        let known = self.addresses.channel(&join.peer_address).ok()?.feature_level(None, LEVEL_MAX).await.ok()?;
        (known < level).then(|| {
            format!(
                "the cluster has feature level {level}, and the program of {} knows levels up to {known}; start it with the program that the other nodes run",
                join.node
            )
        })
    }
}
