//! Majority replication: Raft (Ongaro and Ousterhout 2014), implemented by openraft.
//!
//! An entry is committed once it is durable on a majority of the voters. Raft runs on a single-threaded runtime that it
//! shares with peer RPCs and the proposer, so clients and wasm execution can't delay heartbeats.
//!
//! This adapter adds the following to openraft:
//!
//! - A voter is identified by its data directory's id, and the [steward](crate::steward) plans [`membership`] changes.
//! - Votes and entries are persisted in the node's own storage ([`log_store`]).
//! - Pre-votes are enabled, and sent to the peers ([`network`]).
//! - Entries are applied asynchronously, so Raft never waits for the state machine ([`state_machine`]).
//! - A read is confirmed only by acknowledgements of requests sent after it arrived ([`confirming`]).
//! - Elections wait for slow disks ([`elections`]), but heartbeat responses don't ([`answering`]).
//! - Leadership is transferred only to a reachable voter that is caught up ([`handover`]).
//! - Disaster recovery can read and extend a log without running Raft ([`offline`]).
//!
//! # Timing
//!
//! Timers affect only liveness, never safety. Below, E is `election_max_ms`, and R is the measured round-trip time
//! between two members ([`timing`]). The numbers are defaults, with E = 300 ms.
//!
//! 1. The leader sends [`heartbeats`] every 50 ms, without waiting for responses. They share a connection with votes,
//!    but not with entries, so latency, large entries and slow disks don't widen the gaps between them.
//! 2. Every byte from the leader renews a follower's *lease* of E + R/2, during which the follower rejects pre-votes. A
//!    random 150 to 300 ms after the lease expires, it requests pre-votes. So a leader is replaced only if a majority
//!    has stopped hearing it.
//! 3. The pre-vote, the vote and the new leader's first commit take one round trip each ([`probing`]). A candidate
//!    waits for voters to persist their votes. It retries after 2R plus an exponential backoff ([`elections`]).
//! 4. A follower is *in contact* until its stream fails or a response is outstanding for 2(E + R). A leader without a
//!    quorum in contact rejects reads and, E later, writes. It also pauses heartbeats, so that the followers' leases
//!    expire. It recovers when a quorum responds again. A leader whose commits are stalled by a hung disk also pauses
//!    heartbeats ([`blocking`]).
//! 5. Replication streams and a [`handover`] have no fixed deadline. They fail when the follower stops making progress.

mod answering;
mod batching;
mod blocking;
mod confirming;
mod elections;
mod encoding;
mod handover;
mod heartbeats;
mod log_store;
mod membership;
mod network;
mod notices;
pub mod offline;
mod probing;
mod reading;
mod receiving;
mod repeats;
mod reserving;
mod state_machine;
mod timing;
mod types;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::BoxStream,
};
use openraft::{
    Config, Raft, RaftMetrics, RaftState, ServerState, SnapshotPolicy,
    async_runtime::watch::WatchReceiver as _,
    errors::{ClientWriteError, Fatal},
    raft::WriteOption,
};
use replicator_storage::{Log, LogRecord};
use replicator_types::{ClusterId, DiskId, Epoch, LogIndex, Position, codec, is_planted};
use tokio::{
    runtime::Handle,
    sync::{RwLock, oneshot, watch},
};

pub(crate) use self::membership::MembersVersion;
use self::{
    confirming::Confirmations,
    elections::Elections,
    heartbeats::Followers,
    log_store::LogStore,
    network::Links,
    notices::ForwardedRequests,
    probing::VoterLogs,
    state_machine::{Memberships, Snapshots, StateMachine},
    timing::Limits,
    types::{Address, RaftRequest, TypeConfig, members},
};
pub use self::{reserving::ReservedLog, timing::RaftTiming};
use crate::{
    ApplySink, ChangeError, CommittedEntry, GroupView, Images, Member, PeerMessageError, PromiseStore, ProposalOutcome,
    ReplicaRole, ReplicationProgress, Strategy, UnreadableEntry,
    applying::{AppliedProgress, ApplyFeeder},
    refused,
    steward::StewardHandle,
    transport::{Arrivals, Envelope, Peers},
};

/// The default `tracing` filter for openraft. It hides the details of startup, elections and failed heartbeats. It also
/// hides rejected membership changes, which openraft logs as errors, although the callers report or retry them.
pub const RAFT_LOG_FILTER: &str = "openraft=error,openraft::raft::api::management=off";

/// How many times `imaged` tries to register the newest image as openraft's snapshot, before it skips the purge.
const IMAGE_KNOWN_TRIES: usize = 10;
/// How long each of the `IMAGE_KNOWN_TRIES` waits for openraft to report the snapshot.
const IMAGE_KNOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of entries in one AppendEntries request.
const APPEND_ENTRIES_MAX: u64 = 1_024;

/// Timeout of the `ReserveLog` RPC.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The arguments of [`Majority::start`].
pub struct MajoritySetup {
    /// The header of outgoing messages, which identifies the cluster, its lineage and this replica.
    pub envelope: Envelope,
    pub log: Arc<dyn Log>,
    pub peers: Peers,
    /// The store for this replica's vote.
    pub promises: Arc<dyn PromiseStore>,
    /// The receiver of committed entries.
    pub sink: Arc<dyn ApplySink>,
    /// This node's images (snapshots). `None` if the log is never purged.
    pub images: Option<Arc<dyn Images>>,
    pub timing: RaftTiming,
}

type MajorityRaft = Raft<TypeConfig, StateMachine>;

/// A running replica of a Raft group.
pub struct Majority {
    disk: DiskId,
    log: Arc<dyn Log>,
    raft: MajorityRaft,
    view: watch::Receiver<GroupView>,
    applied: AppliedProgress,
    /// Read-locked while a proposal is submitted. A leadership transfer write-locks it, so that new proposals are
    /// rejected.
    proposing: RwLock<()>,
    memberships: Memberships,
    snapshots: Snapshots,
    images: Option<Arc<dyn Images>>,
    links: Links,
    runtime: Handle,
    reserved_log: ReservedLog,
    /// The membership from the leader's last request to install an image. Used by a new replica whose log has no
    /// membership yet.
    introduced: Mutex<Vec<Member>>,
    steward: StewardHandle,
}

impl Majority {
    /// Starts the replica from its persisted log and vote, and runs all Raft tasks on the runtime `group`.
    ///
    /// The future is boxed, as in [`Chain::start`](crate::chain::Chain::start), because a future and everything it
    /// spawns is compiled in the crate that first polls or boxes it. Boxing here compiles openraft only once, at this
    /// crate's optimisation level.
    pub fn start(parts: MajoritySetup, group: &Handle) -> BoxFuture<'static, io::Result<Self>> {
        group.spawn(build(parts)).map(|built| built.map_err(io::Error::other)?).boxed()
    }

    /// Returns the round-trip time that timeouts should allow for: the longest measured to a responsive voter, but at
    /// least [`RaftTiming::round_trip_max`].
    #[must_use]
    pub fn round_trip_max(&self) -> Duration {
        self.links.limits.farthest_voter().max(self.links.limits.timing.round_trip_max())
    }

    /// Returns the measured round-trip time to each responsive peer.
    #[must_use]
    pub fn round_trips(&self) -> BTreeMap<DiskId, Duration> {
        self.links.limits.round_trips(|_| true)
    }

    /// Bootstraps a new group with `members` as its voters. This replica's log must be empty.
    pub fn found(&self, members: Vec<Member>) -> BoxFuture<'_, Result<(), ChangeError>> {
        async move {
            let voters: BTreeMap<DiskId, Address> = members.iter().map(|member| (member.disk, member.into())).collect();
            self.raft.initialize(voters).await.map_err(|error| ChangeError::Refused(error.to_string()))
        }
        .boxed()
    }

    /// Returns the reservations by which peers keep this node from purging log entries.
    pub fn reserved_log(&self) -> &ReservedLog {
        &self.reserved_log
    }

    /// Asks all other members, except witnesses, not to purge the entries after index `after`. Returns the index of the
    /// newest image that any of them reports.
    pub async fn reserve_log(&self, after: LogIndex) -> Option<LogIndex> {
        let mut members = self.view.borrow().members.to_vec();
        if members.is_empty() {
            members.clone_from(&self.introduced.lock().unwrap_or_else(PoisonError::into_inner));
        }
        members.retain(|member| member.disk != self.disk && !member.witness);
        let (links, own) = (self.links.clone(), self.disk);
        let asked = join_all(members.into_iter().map(move |member| {
            let links = links.clone();
            async move {
                let channel = links.peers.member(member.disk, &member.peer_address).ok()?;
                let envelope = Envelope { to: member.disk, ..links.envelope };
                let question = codec::encode(&RaftRequest::ReserveLog(own, after)).into();
                channel.strategy::<Option<LogIndex>>(envelope, question, RESERVE_TIMEOUT).await.ok()?
            }
        }));
        // The connections belong to Raft's runtime, so the RPCs must run there.
        self.runtime.spawn(asked).await.ok()?.into_iter().max().flatten()
    }

    /// Returns this node's steward, which plans membership changes and leadership transfers, also in chain mode.
    pub const fn steward(&self) -> &StewardHandle {
        &self.steward
    }
}

/// Runs `read` on openraft's core task, after all requests queued so far.
///
/// Replaces `Raft::with_raft_state`, which logs an error if its future is dropped, as when a peer cancels a vote RPC.
async fn read_state<T: Send + 'static>(
    raft: &MajorityRaft,
    read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> Result<T, Fatal<TypeConfig>> {
    let (answer, answered) = oneshot::channel();
    raft.external_request(move |state| drop(answer.send(read(state)))).await?;
    answered.await.map_err(|_| Fatal::Stopped)
}

/// Configures openraft, and disables what this adapter does itself.
fn config(cluster: ClusterId, timing: RaftTiming) -> Config {
    Config {
        cluster_name: cluster.to_string(),
        // openraft's heartbeat timer is off: `Followers::beat` triggers heartbeats, and pauses them without a quorum.
        heartbeat_interval: 2 * timing.heartbeat_ms,
        enable_heartbeat: false,
        enable_tick: false,
        // openraft's election timer is off: `Elections::run` starts elections.
        enable_elect: is_planted("hasty-elections"),
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: None,
        // Lets `confirm_read` get the read index without a message to openraft's core task. A quorum still confirms
        // every read, so no read relies on the lease.
        enable_local_lease_read: Some(true),
        // A wiped replica gets a new id, so a known follower's log must never regress (safety rule 1).
        allow_log_reversion: Some(false),
        // Otherwise a restarted leader would start an election without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        // The node, not openraft, decides when to take snapshots (images) and how far to purge the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(4_096),
        ..Config::default()
    }
}

/// Starts openraft and the adapter's background tasks. Must run on Raft's runtime, which the tasks inherit.
async fn build(parts: MajoritySetup) -> io::Result<Majority> {
    let MajoritySetup { envelope, log, peers, promises, sink, images, timing } = parts;
    let disk = envelope.from;
    let config = Arc::new(config(envelope.cluster, timing).validate().map_err(io::Error::other)?);
    let elections = Elections::new(disk, timing);
    let machine = StateMachine::new(log.clone(), images.clone()).map_err(io::Error::other)?;
    let (memberships, snapshots, ahead) =
        (machine.memberships.clone(), machine.snapshots.clone(), machine.ahead.clone());
    let committable = machine.committable.subscribe();
    let store = LogStore {
        own: disk,
        log: log.clone(),
        promises,
        elections: elections.clone(),
        committable: committable.clone(),
    };
    store.prepare_ceiling().await?;
    let applying = ApplyFeeder { log: log.clone(), sink, images: images.clone(), ahead, decode: decode_record };
    let applied = applying.start(committable);
    let limits = Limits::new(timing, peers.clone());
    let links = Links {
        peers,
        envelope,
        forwarded: ForwardedRequests::default(),
        confirmations: Confirmations::default(),
        elections: elections.clone(),
        followers: Followers::new(limits.clone()),
        limits: limits.clone(),
        voter_logs: VoterLogs::new(log.clone()),
        metrics: Arc::default(),
    };
    let raft = Raft::new(disk, config, links.clone(), store, machine).await.map_err(io::Error::other)?;
    links.metrics.get_or_init(|| raft.server_metrics());
    let (role_changed, role_changes) = watch::channel(());
    tokio::spawn(links.followers.clone().beat(raft.clone(), role_changes));
    if !is_planted("hasty-elections") {
        tokio::spawn(elections.run(disk, raft.clone(), limits.clone()));
    }
    let (publish, view) = watch::channel(view_of(&raft));
    tokio::spawn(limits.measure(disk, view.clone()));
    // Only the configuration group of a chain has no images.
    let is_chain = images.is_none();
    let watched = raft.clone();
    // Publish a `GroupView` and wake the heartbeat task whenever openraft's server metrics change.
    tokio::spawn(async move {
        let (mut metrics, mut known, mut logged) = (watched.server_metrics(), None, None);
        while metrics.changed().await.is_ok() {
            // Ignore `last_leader_contact`, which changes with every message that a follower receives.
            let mut now = metrics.borrow_watched().clone();
            now.last_leader_contact = None;
            if known.as_ref() == Some(&now) {
                continue;
            }
            role_changed.send_replace(());
            let (view, vote) = (view_of(&watched), known.insert(now).vote);
            // Log only once the new leader's vote is durable. Until then, the view has the previous term.
            if view.primary == Some(vote.leader_id.voted_for) {
                log_new_leader(&view, &mut logged, is_chain);
            }
            view.publish(&publish);
        }
    });
    let steward = StewardHandle::new(links.peers.clone(), envelope, Handle::current());
    Ok(Majority {
        disk,
        log,
        raft,
        view,
        applied,
        proposing: RwLock::default(),
        memberships,
        snapshots,
        images,
        links,
        runtime: Handle::current(),
        reserved_log: ReservedLog::default(),
        introduced: Mutex::default(),
        steward,
    })
}

/// Decodes a Raft log record into an entry for the state machine.
fn decode_record(record: LogRecord) -> Result<CommittedEntry, UnreadableEntry> {
    let position = record.position;
    let command = types::command_of(&record).map_err(|source| UnreadableEntry { position, source })?;
    Ok((position, command))
}

fn view_of(raft: &MajorityRaft) -> GroupView {
    let metrics = raft.server_metrics().borrow_watched().clone();
    let members = members(metrics.membership_config.membership());
    let never_votes = members.iter().any(|member| member.disk == metrics.id && member.never_votes());
    GroupView {
        role: match metrics.state {
            ServerState::Learner if never_votes => ReplicaRole::Follower,
            ServerState::Learner => ReplicaRole::Learner,
            ServerState::Follower | ServerState::Shutdown => ReplicaRole::Follower,
            ServerState::Candidate => ReplicaRole::Candidate,
            ServerState::Leader => ReplicaRole::Primary,
        },
        epoch: Epoch(metrics.vote.leader_id.term),
        primary: metrics.current_leader,
        members: members.into(),
    }
}

/// Logs each new leader once. `logged` holds the term and the leader that were logged last.
fn log_new_leader(view: &GroupView, logged: &mut Option<(Epoch, DiskId)>, is_chain: bool) {
    let Some(leader) = view.primary.filter(|leader| *logged != Some((view.epoch, *leader))) else { return };
    *logged = Some((view.epoch, leader));
    let name = view.primary().map_or_else(|| leader.to_string(), |member| member.node.clone());
    match is_chain {
        true => tracing::info!(leader = name, term = view.epoch.0, "the configuration group has a new leader"),
        false => tracing::info!(primary = name, term = view.epoch.0, "the cluster has a new primary"),
    }
}

impl Strategy for Majority {
    fn group(&self) -> &Self {
        self
    }

    fn view(&self) -> watch::Receiver<GroupView> {
        self.view.clone()
    }

    fn progress(&self) -> ReplicationProgress {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let matched = metrics.replication.unwrap_or_default();
        ReplicationProgress {
            quorum_silent_for: self.links.followers.quorum_silence(&self.raft),
            committed: metrics.cluster_committed.map(|id| LogIndex(id.index)),
            committed_here: metrics.local_committed.map(|id| LogIndex(id.index)),
            matched: matched.into_iter().filter_map(|(disk, id)| Some((disk, LogIndex(id?.index)))).collect(),
        }
    }

    /// Detects openraft's exit by the closing of the view channel. Watching openraft's metrics instead would wake the
    /// caller's thread for every message.
    fn stopped(&self) -> BoxFuture<'static, String> {
        let (mut view, metrics, applied) = (self.view(), self.raft.metrics(), self.applied.clone());
        let group = async move {
            while view.changed().await.is_ok() {}
            // After a panic in openraft's task, `running_state` is still `Ok`.
            let fatal = metrics.borrow_watched().running_state.clone().err();
            fatal.map_or_else(|| "its task has ended".to_owned(), |fatal| fatal.to_string())
        };
        async move {
            tokio::select! {
                what = group => what,
                what = applied.failed() => what,
            }
        }
        .boxed()
    }

    #[expect(clippy::async_yields_async, reason = "what became of the entries is known much later")]
    fn propose(&self, entries: Vec<Bytes>) -> BoxFuture<'_, BoxFuture<'static, ProposalOutcome>> {
        async move {
            if !self.raft.is_leader() {
                return refused("not the primary");
            }
            let Ok(_proposing) = self.proposing.try_read() else { return refused("the primary is handing over") };
            let mut results = match self.raft.client_write_many(types::commands(&entries), WriteOption::default()).await
            {
                Ok(results) => results,
                Err(fatal) => return refused(fatal),
            };
            // There is one result per entry. A rejection arrives immediately, and a success once the entry commits.
            let applied = self.applied.clone();
            let outcome = async move {
                if is_planted("early-answer") {
                    return ProposalOutcome::Applied;
                }
                let (mut last, mut refused, mut unknown) = (None, 0, 0);
                while let Some(result) = results.next().await {
                    match result {
                        Ok(Ok(written)) => last = Some(LogIndex(written.log_id.index)),
                        Ok(Err(ClientWriteError::ForwardToLeader(_))) => refused += 1,
                        _ => unknown += 1,
                    }
                }
                match (last, refused, unknown) {
                    (Some(last), 0, 0) => applied.proposal_outcome(last).await,
                    (None, _, 0) => ProposalOutcome::Refused,
                    _ => ProposalOutcome::Unknown,
                }
            };
            outcome.boxed()
        }
        .boxed()
    }

    fn read_index(&self) -> BoxFuture<'_, Option<LogIndex>> {
        self.confirm_read().boxed()
    }

    fn read_index_for_peer(&self) -> BoxFuture<'_, Option<LogIndex>> {
        async move {
            self.announce_commits_soon();
            // Send the commit index in a heartbeat: on the replication stream, it may queue behind large entries.
            if !self.links.followers.have_been_sent_commit(self.snapshots.committed()) {
                self.raft.trigger().heartbeat().await.ok()?;
            }
            self.confirm_read().await
        }
        .boxed()
    }

    fn announce_commits_soon(&self) {
        self.links.forwarded.increment();
    }

    fn transfer(&self, to: DiskId) -> BoxFuture<'_, Result<(), ChangeError>> {
        async move {
            if to == self.disk && !is_planted("transfer-to-itself") {
                // A transfer to itself is a no-op. Otherwise openraft would pause the leader, and `end_leadership`
                // would make it vote for itself outside an election.
                return if self.raft.is_leader() { Ok(()) } else { Err(ChangeError::NotPrimary) };
            }
            self.hand_over(to, Duration::ZERO).await
        }
        .boxed()
    }

    fn on_messages(
        &self,
        _: Envelope,
        _: Arrivals,
        _: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<(), PeerMessageError>> {
        let refused = PeerMessageError::Malformed("this cluster runs in majority mode".into());
        std::future::ready(Err(refused)).boxed()
    }

    fn group_state_at(&self, at: Position) -> Vec<u8> {
        self.memberships.at(at)
    }

    /// Registers the new image as openraft's snapshot before purging, because openraft never purges beyond its
    /// snapshot. This may need retries: openraft drops a snapshot trigger while another build is in progress.
    fn imaged(&self, purge: LogIndex) -> BoxFuture<'_, ()> {
        async move {
            // A read error only skips this purge. Later reads will report the error.
            let through = self.log.read(purge, purge.next(), 0).unwrap_or_default();
            let Some(through) = through.first().map(|record| record.position) else { return };
            let is_known =
                |metrics: &RaftMetrics<TypeConfig>| metrics.snapshot.as_ref().is_some_and(|id| id.index >= purge.0);
            for _ in 0..IMAGE_KNOWN_TRIES {
                if is_known(&self.raft.metrics().borrow_watched()) {
                    self.snapshots.purge_through(through);
                    let _ = self.raft.trigger().purge_log(purge.0).await; // Fails only if the group has stopped.
                    return;
                }
                if self.raft.trigger().snapshot().await.is_err() {
                    return;
                }
                let _ = self.raft.wait(Some(IMAGE_KNOWN_TIMEOUT)).metrics(is_known, "the image is known").await;
            }
        }
        .boxed()
    }

    fn decode_committed(&self, record: LogRecord) -> Result<CommittedEntry, UnreadableEntry> {
        decode_record(record)
    }

    fn set_unfit_primaries(&self, disks: BTreeSet<DiskId>) {
        self.links.elections.set_unfit(disks.contains(&self.disk));
    }
}
