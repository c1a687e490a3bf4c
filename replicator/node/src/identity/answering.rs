//! Answers a peer that starts or joins, remembers its disk, and checks the senders of messages.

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

/// How long a node that wants to join may work on reporting the feature level of its program.
const LEVEL_MAX: Duration = Duration::from_secs(1);
/// A write of `meta` counts as slow from this duration on. Peers report their log lengths every few seconds, and on a
/// slow disk the writes of these lengths would pile up, and delay votes and promises.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// After a slow write of `meta`, peers' log lengths aren't stored for this many times as long as the write took.
const PAUSE_FACTOR: u32 = 5;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl NodeIdentity {
    /// Answers a peer's hello with what this node remembers of the peer's disk. The peer's new incarnation is stored
    /// durably first (safety rule 2).
    ///
    /// # Errors
    /// If the peer belongs to another cluster or lineage, or this node's disk fails.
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
        // Disks that aren't members aren't remembered, because anybody can send any disk id.
        if member && newer && hello.cluster == meta.cluster {
            let storing = self.remember_disk(&hello, floor);
            if known.is_none_or(|known| known.incarnation < hello.incarnation) {
                storing.await?;
            } else if let Ok(stored) = tokio::time::timeout(SLOW_WRITE, storing).await {
                stored?; // A length may be stored after the answer: a slow disk must not make this node look dead.
            }
        }
        let last_log_index = self.logs.last_index();
        // A repeated hello gets the same answer as the first one, as if this start of the peer weren't remembered yet.
        let repeated = known.is_some_and(|known| (known.incarnation, known.start) == (hello.incarnation, hello.start));
        let known_incarnation = match known {
            Some(_) if repeated => Incarnation(hello.incarnation.0.saturating_sub(1)),
            Some(known) => known.incarnation,
            None => Incarnation(0),
        };
        let same_name = meta.members.iter().any(|member| member.node == hello.node && member.disk != hello.disk);
        // On a slow disk, `meta` lists a new member seconds after the group does.
        let is_listed = |running: Arc<RunningReplica>| running.members().iter().any(|it| it.disk == hello.disk);
        let member = member || self.replica.running().is_ok_and(is_listed);
        Ok(HelloAnswer {
            cluster: meta.cluster,
            node: self.config.name.to_string(),
            disk: self.disk,
            known_incarnation,
            known_durable,
            last_log_index,
            // If this node's log is shorter than the peer's, it may lack the entry that made the peer's disk a member.
            // Then the disk doesn't count as replaced.
            replaced: hello.cluster.is_some() && same_name && !member && last_log_index >= hello.last_log_index,
            disk_full: !self.logs.application.room().open,
        })
    }

    /// Explains why a peer of another history is refused, and what its operator can do.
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

    async fn remember_disk(&self, hello: &Hello, durable: LogIndex) -> Result<(), StorageError> {
        let (folder, disk, paused_until) = (self.folder.clone(), hello.disk, self.lengths_paused_until.clone());
        let memory = KnownDisk { incarnation: hello.incarnation, start: hello.start, durable };
        blocking(move || {
            let began = Instant::now();
            let stored = folder.update_promises(|meta| {
                if meta.members.iter().all(|member| member.disk != disk) {
                    return; // It has left in the meantime.
                }
                let kept = meta.peers.entry(disk).or_insert(memory);
                if kept.incarnation < memory.incarnation {
                    (kept.incarnation, kept.start) = (memory.incarnation, memory.start);
                }
                // This hello may come from another copy of the peer's folder, which must not raise the log length that
                // is remembered for the peer.
                if kept.start == memory.start {
                    kept.durable = kept.durable.max(memory.durable);
                }
            });
            // This runs even if the peer has stopped waiting for the answer.
            if began.elapsed() >= SLOW_WRITE {
                *lock(&paused_until) = Some(Instant::now() + PAUSE_FACTOR * began.elapsed());
            }
            stored
        })
        .await
    }

    /// Checks that a message is for this disk and this history, and from the newest start of the sender's disk. A blank
    /// node adopts the sender's cluster: its disk id is random, so only a cluster to which the disk was added knows it.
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

    /// Checks a message as [`Self::check_envelope`] does, and also that its sender is a member. Used for the requests
    /// of clients that other nodes forward: a node that isn't a member would never learn their results.
    ///
    /// # Errors
    /// As [`Self::check_envelope`], or if the sender has left the cluster.
    pub fn admit_member(&self, envelope: &Envelope) -> Result<Arc<RunningReplica>, EnvelopeError> {
        let running = self.check_envelope(envelope)?;
        let members = running.members();
        if members.iter().any(|member| member.disk == envelope.from) {
            return Ok(running);
        }
        if members.iter().all(|member| member.disk != self.disk) {
            // A node that was just founded or added hasn't received the list of members yet.
            return Err(EnvelopeError::NotReady("this node doesn't know the members yet".into()));
        }
        Err(EnvelopeError::Refused(format!(
            "disk {} is no member of the cluster. Stop its node, or start it with --rejoin and --join to be a new one",
            envelope.from
        )))
    }

    /// Handles a disk's request to become a member, or to change its addresses in the membership.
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

    /// Explains why an operator can't add `member`, because of its settings or its program. None if nothing is known
    /// against it.
    pub async fn check_invitation(&self, member: &Member) -> Option<String> {
        let (running, knows_level) = (self.replica.running().ok()?, self.requests.health.get().started);
        self.refuses_settings(&running, &Join::inviting(member, self.config.mode == Mode::Chain), knows_level).await
    }

    /// Explains why the placement or the program of a disk doesn't suit this cluster. Only a node that `knows_level`
    /// compares them with the cluster's feature level.
    async fn refuses_settings(&self, running: &RunningReplica, join: &Join, knows_level: bool) -> Option<String> {
        let (never_votes, level) = (join.placement == Placement::NeverVotes, self.requests.applied().borrow().level);
        match self.config.mode {
            Mode::Chain if never_votes => Some(CHAIN_NEEDS_VOTES.to_owned()),
            _ if !knows_level => None,
            _ if never_votes && level < Placement::LEVEL => Some(explain_low_level("votes = false")),
            _ => self.refuses_program(running, join).await,
        }
    }

    /// Explains why a new disk can't be a member: its program doesn't know the cluster's feature level. None if the
    /// program knows the level, or doesn't answer.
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
