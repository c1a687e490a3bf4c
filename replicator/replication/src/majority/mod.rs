//! Majority replication: Raft (Ongaro and Ousterhout 2014), implemented by openraft.
//!
//! An entry is committed when a majority of the voters has it durably. 3 voters survive one failure, and 5 survive two.
//! The group runs on its own single-threaded runtime, shared only with the server for peers, so heartbeats never wait
//! for clients or for the module.
//!
//! What this adapter adds to openraft: a voter is identified by its disk, and the [steward](crate::steward) decides who
//! is one ([`membership`]); votes are stored by the node, and entries in our log ([`log_store`]); pre-votes are enabled and
//! answered by the peers ([`network`]); the machine applies entries independently, so that the group never waits for it
//! ([`state_machine`]); reads are confirmed only by answers to later requests ([`confirming`]); elections wait for slow
//! disks ([`elections`]), and heartbeats don't ([`answering`]); leadership is only transferred to a node that can take
//! it ([`handover`]); an operator's recovery reads and extends a log without running the group ([`offline`]).
//!
//! # Timing
//!
//! No timer affects safety, and no answer is too late to count. Timers only decide when a node stops waiting for
//! another. Below, E is `election_max_ms` (300), and R is the round trip that each replica measures to each member
//! ([`timing`]).
//!
//! 1. The leader sends [`heartbeats`] every 50 ms, without waiting for answers. They share their connection with votes,
//!    and never with entries. So neither distance, large entries nor slow disks widen the gaps between them.
//! 2. Each byte from the leader renews a follower's *lease* of E + R/2, during which it grants no pre-vote. After the
//!    lease and a random 150 to 300 ms, it asks for pre-votes. So the leader is replaced only if a majority misses it.
//! 3. The pre-vote, the vote and the new leader's first commit take one round trip each ([`probing`]). A candidate
//!    waits for its voters' disks. Each further attempt comes 2 R and a growing pause later ([`elections`]).
//! 4. A follower is *in contact* until it has owed an answer for 2 (E + R). A leader without a majority in contact
//!    refuses reads and, E later, writes. It also pauses its heartbeats, so that the leases of 2 end. The next answer
//!    undoes this. A leader whose commits wait for a hung disk pauses them too ([`blocking`]).
//! 5. Streams of entries and a [`handover`] have no deadline. They end when the follower stops making progress.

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

/// The default `tracing` filter for openraft. It hides the details of each start, election and failed heartbeat. It also
/// hides refused membership changes, which openraft logs as errors: their callers explain or retry them.
pub const RAFT_LOG_FILTER: &str = "openraft=error,openraft::raft::api::management=off";

/// How many times openraft is told of the newest image, which it must know before a purge, and how long it may take
/// each time. After that, the purge is postponed.
const IMAGE_KNOWN_TRIES: usize = 10;
const IMAGE_KNOWN_PERIOD: Duration = Duration::from_secs(1);

/// How many entries an append has at most.
const APPEND_ENTRIES_MAX: u64 = 1_024;

/// How long another node may take to confirm that it has reserved log entries.
const RESERVE_MAX: Duration = Duration::from_secs(2);

/// What a replica needs to take part in a Raft group.
pub struct MajoritySetup {
    /// Names the cluster, its history, and this replica's disk as the sender of messages.
    pub envelope: Envelope,
    pub log: Arc<dyn Log>,
    pub peers: Peers,
    /// The store for this replica's vote.
    pub promises: Arc<dyn PromiseStore>,
    /// The receiver of committed entries.
    pub sink: Arc<dyn ApplySink>,
    /// The images of this node. None if the log is never purged.
    pub images: Option<Arc<dyn Images>>,
    pub timing: RaftTiming,
}

type MajorityRaft = Raft<TypeConfig, StateMachine>;

/// This replica's membership in a Raft group.
pub struct Majority {
    disk: DiskId,
    log: Arc<dyn Log>,
    raft: MajorityRaft,
    view: watch::Receiver<GroupView>,
    applied: AppliedProgress,
    /// Shared by proposals. A transfer takes it exclusively to hold them back.
    proposing: RwLock<()>,
    memberships: Memberships,
    snapshots: Snapshots,
    images: Option<Arc<dyn Images>>,
    links: Links,
    runtime: Handle,
    reserved_log: ReservedLog,
    /// The members as the leader has reported them. A new disk needs them, because its log doesn't contain the
    /// membership yet.
    introduced: Mutex<Vec<Member>>,
    steward: StewardHandle,
}

impl Majority {
    /// Joins the group that is described by the log and the vote. Runs all of its tasks on `group`.
    ///
    /// Boxed, like [`Chain::start`](crate::chain::Chain::start), because a future is compiled in the crate where it is
    /// first polled or boxed, with everything that it spawns. So openraft is compiled only once, with this crate's
    /// optimisation.
    pub fn start(parts: MajoritySetup, group: &Handle) -> BoxFuture<'static, io::Result<Self>> {
        group.spawn(build(parts)).map(|built| built.map_err(io::Error::other)?).boxed()
    }

    /// Returns the round trip for which time limits should allow now: the longest one to a voter that answers, and at
    /// least the one that `heartbeat_ms` implies.
    #[must_use]
    pub fn round_trip_max(&self) -> Duration {
        self.links.limits.farthest_voter().max(self.links.limits.timing.round_trip_max())
    }

    /// Returns the measured round trips to the other members that answer.
    #[must_use]
    pub fn round_trips(&self) -> BTreeMap<DiskId, Duration> {
        self.links.limits.round_trips(|_| true)
    }

    /// Founds the group with these voters. Only for a replica with an empty log.
    pub fn found(&self, members: Vec<Member>) -> BoxFuture<'_, Result<(), ChangeError>> {
        async move {
            let voters: BTreeMap<DiskId, Address> = members.iter().map(|member| (member.disk, member.into())).collect();
            self.raft.initialize(voters).await.map_err(|error| ChangeError::Refused(error.to_string()))
        }
        .boxed()
    }

    /// Returns the log entries that other nodes have reserved on this node.
    pub fn reserved_log(&self) -> &ReservedLog {
        &self.reserved_log
    }

    /// Asks all other nodes not to purge their log entries after this index. Returns the highest index of their newest
    /// images.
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
                channel.strategy::<Option<LogIndex>>(envelope, question, RESERVE_MAX).await.ok()?
            }
        }));
        // Run this on the group's runtime, to which the connections belong.
        self.runtime.spawn(asked).await.ok()?.into_iter().max().flatten()
    }

    /// Returns this node's steward, which decides about planned changes in both modes.
    pub const fn steward(&self) -> &StewardHandle {
        &self.steward
    }
}

/// Runs `read` in openraft's task, after all requests that openraft has got so far.
///
/// openraft's own `with_raft_state` logs an error if its future is dropped, as when a peer stops waiting for a vote.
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
        // `Followers::beat` triggers heartbeats, and pauses them without a majority.
        heartbeat_interval: 2 * timing.heartbeat_ms,
        enable_heartbeat: false,
        // Elections are started by `elections`.
        enable_tick: false,
        enable_elect: is_planted("hasty-elections"),
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: None,
        // With this option, `confirm_read` learns the commit index without a message to openraft's task. It still asks
        // a majority for each read, so no read relies on the lease.
        enable_local_lease_read: Some(true),
        // A voter is its disk, so an empty log under a known id must never be accepted (safety rule 1).
        allow_log_reversion: Some(false),
        // A restarted leader would start an election without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        // The node takes images and decides how much of the log to purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(4_096),
        ..Config::default()
    }
}

/// Builds the group on its own runtime, where all of its tasks then run.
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
    tokio::spawn(async move {
        let (mut metrics, mut known, mut logged) = (watched.server_metrics(), None, None);
        while metrics.changed().await.is_ok() {
            // At a follower, the time of the last contact changes with each message.
            let mut now = metrics.borrow_watched().clone();
            now.last_leader_contact = None;
            if known.as_ref() == Some(&now) {
                continue;
            }
            role_changed.send_replace(());
            let (view, vote) = (view_of(&watched), known.insert(now).vote);
            // Until the new leader's term is durable, the view has the one before it.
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

/// Decodes a record of the group's log into what the machine gets.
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

/// Logs each new leader once. `logged` is the last one, with its term.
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

    /// Waits until the channel of views is closed, which follows the end of openraft. Its own channels change with
    /// every message, which would wake the caller's thread each time.
    fn stopped(&self) -> BoxFuture<'static, String> {
        let (mut view, metrics, applied) = (self.view(), self.raft.metrics(), self.applied.clone());
        let group = async move {
            while view.changed().await.is_ok() {}
            // If the group's task panics, the last state still says that it runs.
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
            // Refusals arrive immediately, and the results of accepted entries once these are committed.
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
            // A commit notice may wait behind large entries, but a heartbeat doesn't.
            if !self.links.followers.have_heard_of(self.snapshots.committed()) {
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
                // openraft would pause the leader, and `end_leadership` would let it vote for itself without an
                // election.
                return if self.raft.is_leader() { Ok(()) } else { Err(ChangeError::NotPrimary) };
            }
            self.hand_over(to, Duration::ZERO).await
        }
        .boxed()
    }

    fn on_messages(
        &self,
        _: DiskId,
        _: Arrivals,
        _: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<(), PeerMessageError>> {
        let refused = PeerMessageError::Malformed("this cluster runs in majority mode".into());
        std::future::ready(Err(refused)).boxed()
    }

    fn group_state_at(&self, at: Position) -> Vec<u8> {
        self.memberships.at(at)
    }

    /// Tells openraft of the new image first, since it purges nothing after the last snapshot that it knows. That may
    /// take several tries: it builds only one snapshot at a time, and drops requests for another one in the meantime.
    fn imaged(&self, purge: LogIndex) -> BoxFuture<'_, ()> {
        async move {
            // If the read fails, later reads report the error.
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
                let _ = self.raft.wait(Some(IMAGE_KNOWN_PERIOD)).metrics(is_known, "the image is known").await;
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
