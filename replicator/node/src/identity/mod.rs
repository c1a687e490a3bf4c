//! Establishes the identities of this node and its peers. A replica is identified by its *disk id*, a random id of its
//! data directory (safety rule 1).
//!
//! - [`joining`] requests membership, and persists the member list.
//! - [`answering`] handles peers' `Hello` and `Join` RPCs, and validates message headers.
//! - [`reaching`] checks connectivity before a bootstrap.
//! - [`returning`] discovers the current members after a long downtime.
//!
//! This file detects whether the data directory is a stale copy, such as a restored backup, before the node joins its
//! group (safety rule 2). Each start increments the directory's *incarnation*. Peers persist that incarnation, and the
//! index up to which the replica's log was durable and committed. A peer that knows a later start or a longer log has
//! seen a newer copy. This copy may then have forgotten votes and acknowledgements, so it must not vote again.
//!
//! docs/operations/recovery.md lists the stale copies that go undetected. Waiting for all voters would detect more, but
//! one dead node would then prevent all others from restarting.

mod answering;
mod joining;
#[cfg(test)]
mod node_tests;
mod reaching;
mod returning;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures::{
    StreamExt,
    stream::{FuturesOrdered, FuturesUnordered},
};
use replicator_replication::transport::{Hello, HelloAnswer, TransportError};
use replicator_storage::{KnownMember, Log};
use replicator_types::{ClusterId, DiskId, Incarnation, Lineage, LogIndex};
use tokio::sync::mpsc;

pub use self::joining::AdmissionError;
pub(crate) use self::joining::explain_low_level;
use crate::{
    addresses::{Addresses, KnownPeer, KnownPeers},
    config::NodeConfig,
    folder::{NodeFolder, StartError},
    repair::NodeLogs,
    replica::{Replica, ReplicaState, RunningReplica, UnheardPeer, explain_unheard_peers},
    requests::Requests,
};

/// How long a starting node waits for all members to respond before a majority of the voters suffices. Checked only
/// between rounds of `Hello` RPCs.
const GRACE: Duration = Duration::from_secs(1);
/// Delay between two rounds of `Hello` RPCs.
const ROUND: Duration = Duration::from_millis(100);
/// Base timeout of a `Hello` RPC. A peer that needs longer to persist this node's incarnation finishes the write
/// anyway, and responds to a retry.
const RPC_TIMEOUT: Duration = Duration::from_millis(900);
/// Interval for sending `Hello` RPCs to members that haven't acknowledged this node's incarnation and log length yet,
/// or that have several addresses.
const REGISTER: Duration = Duration::from_secs(5);
/// Interval between `Hello` rounds while no primary confirms its leadership. It is short, because `status` then uses
/// the results to name the unreachable members.
const REGISTER_WHILE_LOST: Duration = Duration::from_secs(1);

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
    /// Peer address of the last node of this cluster that sent a `Hello` without being a known member.
    pub(crate) stranger: Mutex<Option<String>>,
}

impl NodeIdentity {
    /// Returns the names of the voters, plus this node's name even if it isn't a voter. During a replacement, a node's
    /// old and new disk ids are both voters, but its name counts once.
    fn voter_names(&self) -> BTreeSet<String> {
        let meta = self.folder.dir.meta();
        let voters = meta.members.iter().filter(|member| member.voter);
        voters.map(|member| member.node.clone()).chain([self.config.name.to_string()]).collect()
    }

    /// Checks with the peers that this data directory isn't a stale copy (safety rule 2). Waits until all members have
    /// responded or, after [`GRACE`], a majority of the voters including this node. Fails if the directory is stale, or
    /// this replica was replaced. Returns the name and last log index of each peer that responded.
    pub(crate) async fn check_disk(&self) -> Result<Vec<(String, LogIndex)>, StartError> {
        let began = Instant::now();
        let mut answered: BTreeMap<String, HelloAnswer> = BTreeMap::new();
        let mut told_before = String::new();
        for round in 0_u64.. {
            // Reload the members in each round, because peers may report new addresses or new members.
            let (voters, others, mut unheard) = (self.voter_names(), self.addresses.members(), Vec::new());
            answered.retain(|name, _| others.contains_key(name));
            // `voters` always includes this node, but the status message counts only real voters. A non-voter thus
            // needs half of the real voters, which intersects every majority.
            let is_own_vote = |member: &KnownMember| member.voter && member.node == self.config.name.as_str();
            let uncounted = usize::from(!self.folder.dir.meta().members.iter().any(is_own_vote));
            let unanswered = others.iter().filter(|(name, _)| !answered.contains_key(*name));
            for answer in self.hello_round(unanswered).await {
                match answer {
                    Ok(answer) => {
                        self.check_not_stale(&answer)?;
                        answered.insert(answer.node.clone(), answer);
                    }
                    Err(peer) => unheard.push(peer),
                }
            }
            // Conclude that this replica was replaced only if all responses agree, because a single peer's log may
            // contain a membership change that was never committed.
            let replaced = answered.values().filter(|answer| answer.replaced).count();
            if replaced > 0 && replaced == answered.len() && replaced >= voters.len() / 2 {
                return Err(self.replaced());
            }
            // After an interrupted bootstrap, some voters don't know their cluster yet. Their responses count only if
            // all members respond.
            let knows = |answer: &&HelloAnswer| voters.contains(&answer.node) && answer.cluster.is_some();
            let agreeing = 1 + answered.values().filter(knows).count();
            let enough = agreeing > voters.len() / 2 && began.elapsed() >= GRACE;
            if enough || answered.len() == others.len() {
                break;
            }
            unheard.retain(|peer| !peer.is_down || voters.contains(&peer.node));
            let exclusion = if began.elapsed() >= GRACE { self.learn_present_members().await? } else { None };
            if self.voter_names() != voters {
                continue;
            }
            let told = exclusion.unwrap_or_else(|| explain_unheard_peers(&unheard, voters.len() - uncounted));
            // An unresponsive peer may still be starting, or be distant and have no measured round trip yet. So only a
            // rejection is logged at once.
            let refused = unheard.iter().any(|peer| !peer.is_down);
            if !told.is_empty() && told != told_before && (refused || round > 0 && began.elapsed() >= GRACE) {
                tracing::warn!("can't start yet: {told}");
                told_before.clone_from(&told);
            }
            self.replica.set_stage(ReplicaState::Checking(format!(
                "asking the voters whether this disk is the newest copy of itself: {} of {} agree, {} are needed. {told}",
                agreeing - uncounted,
                voters.len() - uncounted,
                voters.len() / 2 + 1 - uncounted
            )));
            tokio::time::sleep(ROUND).await;
        }
        let peers: Vec<_> = answered.into_values().map(|answer| (answer.node, answer.last_log_index)).collect();
        let clocks: Vec<String> = peers.iter().map(|(node, clock)| format!("{node} {clock}")).collect();
        tracing::info!(
            own = self.logs.last_index().0,
            peers = clocks.join(", "),
            "the logical clocks, by last log index"
        );
        Ok(peers)
    }

    /// Keeps every member informed of this node's incarnation and of its durable, committed log index, so that each can
    /// detect a stale copy of the data directory later. Stops the node if it turns out to be stale or replaced.
    pub(crate) async fn announce_start(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut told: BTreeMap<String, LogIndex> = BTreeMap::new();
        let mut health = self.requests.health.subscribe();
        loop {
            let floor = self.durable_committed_index(&running);
            let others = self.addresses.members();
            // Without a primary, contact all members. Their responses reveal whether a recovery has started a new
            // lineage without this node.
            let lost = !health.borrow_and_update().confirmed || running.chain_trouble().is_some();
            let behind = |name: &String| told.get(name).is_none_or(|told| *told < floor);
            let untold = others.iter().filter(|(name, other)| lost || behind(name) || other.addresses.len() > 1);
            let (mut unheard, mut replaced) = (Vec::new(), 0);
            for answer in self.hello_round(untold).await {
                match answer {
                    Ok(answer) => {
                        replaced += usize::from(answer.replaced);
                        if let Err(error) = self.check_not_stale(&answer) {
                            return self.folder.fail(error);
                        }
                        told.insert(answer.node, floor);
                    }
                    Err(peer) => unheard.push(peer),
                }
            }
            // Don't report permanent non-voters: starting them wouldn't restore a quorum.
            let members = running.members();
            unheard.retain(|peer| !members.iter().any(|member| member.node == peer.node && member.never_votes()));
            self.replica.set_unheard(unheard);
            // This replica may have been replaced during startup. All members must agree on that, because a single
            // peer's log may contain a membership change that was never committed. This replica must also be a voter,
            // because the others may not have heard of a new learner yet.
            if replaced > 0 && replaced == others.len() && self.is_voter(self.disk) {
                return self.folder.fail(self.replaced());
            }
            tokio::select! {
                // A starting peer reports its address before it listens there, so wait briefly.
                () = self.addresses.wait_for_changes() => tokio::time::sleep(ROUND).await,
                _ = health.changed() => {}
                () = tokio::time::sleep(if lost { REGISTER_WHILE_LOST } else { REGISTER }) => {}
            }
        }
    }

    fn replaced(&self) -> StartError {
        StartError::Refused(format!(
            "disk {} is no longer a member: another disk has joined as {}. To put this node back in its place, stop that one and start this one with \
             --rejoin",
            self.disk, self.config.name
        ))
    }

    /// Returns the last log index that is both locally durable and committed. Such entries are never truncated, so a
    /// log that later ends before this index is a stale copy.
    fn durable_committed_index(&self, running: &RunningReplica) -> LogIndex {
        let durable = self.logs.application.ends().durable.map_or(LogIndex(0), |at| at.index);
        durable.min(running.strategy.progress().committed_here.unwrap_or_default())
    }

    fn hello(&self) -> Hello {
        Hello {
            cluster: self.folder.dir.meta().cluster,
            node: self.config.name.to_string(),
            disk: self.disk,
            incarnation: self.incarnation,
            start: self.start,
            last_log_index: self.logs.last_index(),
            floor: self.replica.running().map_or(LogIndex(0), |running| self.durable_committed_index(&running)),
            peer_address: self.config.peer_address.advertised().to_owned(),
        }
    }

    /// Sends a `Hello` to all known addresses of each node in `others`, concurrently. Returns one result per node: the
    /// valid response from its most likely address, or the failure.
    async fn hello_round<'a>(
        &self,
        others: impl Iterator<Item = (&'a String, &'a KnownPeer)>,
    ) -> Vec<Result<HelloAnswer, UnheardPeer>> {
        let hello = &self.hello();
        let calls: FuturesUnordered<_> = others
            .map(|(name, other)| {
                let greet = move |address: &'a String| self.send_hello(&self.addresses, name, address, hello);
                let mut answers: FuturesOrdered<_> = other.addresses.iter().map(greet).collect();
                async move {
                    let mut unheard = UnheardPeer::silent_at(name, &other.addresses);
                    while let Some(answer) = answers.next().await {
                        match answer {
                            Ok(answer) => return Ok(answer),
                            // An error response is more informative than an unreachable address.
                            Err(why) if unheard.is_down && !why.is_down => unheard = why,
                            Err(_) => {}
                        }
                    }
                    Err(unheard)
                }
            })
            .collect();
        let mut answers: Vec<_> = calls.collect().await;
        let refused = self.addresses.channels().refused_certificates();
        if !refused.is_empty() {
            // A certificate was rejected, so these peers are probably running. The remedy is a new certificate, not a
            // restart.
            let why = refused.into_iter().collect::<Vec<_>>().join("; ");
            for peer in answers.iter_mut().filter_map(|answer| answer.as_mut().err()).filter(|peer| peer.is_down) {
                (peer.is_down, peer.why) = (false, format!("{}: {why}", peer.why));
            }
        }
        answers
    }

    /// Sends `hello` to `address`, and checks that the responder is the node `name` of this cluster. If so, later
    /// messages to that node go to `address`.
    async fn send_hello(
        &self,
        addresses: &Addresses,
        name: &str,
        address: &str,
        hello: &Hello,
    ) -> Result<HelloAnswer, UnheardPeer> {
        let unheard = |why: String| UnheardPeer { node: name.to_owned(), why, is_down: false };
        let silent = |error: TransportError| {
            tracing::debug!(%error, address, "no answer to hello");
            match error {
                // The connection error means little to operators, so it appears only in the debug log.
                TransportError::Unreachable(_) => UnheardPeer::silent_at(name, &[address.to_owned()]),
                error => unheard(format!("{name} at {address}: {error}")),
            }
        };
        let channel = addresses.channel(address).map_err(silent)?;
        let answer = match channel.hello(hello, RPC_TIMEOUT).await {
            Ok(answer) => answer,
            Err(TransportError::Refused(why)) => return Err(unheard(format!("{address} refuses: {why}"))),
            Err(error) => return Err(silent(error)),
        };
        let another = match answer.cluster {
            _ if answer.node != name => format!("{address} is node {}, not {name}", answer.node),
            // A voter that nobody has contacted since the bootstrap doesn't know its cluster yet. Its disk id
            // identifies it.
            cluster if cluster == hello.cluster || (cluster.is_none() && self.is_voter(answer.disk)) => {
                addresses.confirm_address(answer.disk, address);
                return Ok(answer);
            }
            Some((cluster, _)) => format!("{name} at {address} belongs to cluster {cluster}"),
            // A new replica knows nothing of this node's earlier starts, so its response doesn't count.
            None => format!("{name} at {address} is blank: its disk is new"),
        };
        channel.resolve_again();
        Err(unheard(another))
    }

    fn is_voter(&self, disk: DiskId) -> bool {
        self.folder.dir.meta().members.iter().any(|member| member.disk == disk && member.voter)
    }

    /// Sends a `Hello` to the nodes in `others`, and returns the responses of those that proved their identity.
    pub(crate) async fn ask(&self, others: &KnownPeers) -> Vec<HelloAnswer> {
        self.hello_round(others.iter()).await.into_iter().flatten().collect()
    }

    /// Fails if `answer` proves that this data directory is a stale copy: the peer has seen another start with the same
    /// or a higher incarnation, or a longer durable log.
    fn check_not_stale(&self, answer: &HelloAnswer) -> Result<(), StartError> {
        let own = self.logs.last_index();
        let what = if answer.known_incarnation >= self.incarnation {
            format!(
                "has met start {} of this disk, and this is only start {}",
                answer.known_incarnation, self.incarnation
            )
        } else if answer.known_durable > own {
            format!("knows that this disk held the log up to {}, and it ends at {own}", answer.known_durable)
        } else {
            return Ok(());
        };
        Err(StartError::Damage(format!(
            "{} is an old copy of this node's folder: {} {what}. Its votes may be outdated, so it must not take part. Start the node with --rejoin: it \
             sets the folder's content aside and joins as a new disk, from its peers",
            self.folder.dir.path().display(),
            answer.node
        )))
    }
}
