//! Identifies this node to its peers, and peers to it: how a disk joins ([`joining`]), which messages are accepted
//! ([`answering`]), which nodes can be reached ([`reaching`]), who the members are after a long absence
//! ([`returning`]), and whether this folder is the newest copy of itself, which the voters must confirm before this
//! node answers anything (safety rule 2).
//!
//! Each disk counts its starts. Peers remember this count, and up to where the disk's log was durable and committed. A
//! peer that knows a later start or a longer log has seen a newer copy of the folder. Then this copy lacks votes and
//! acknowledgements, so it must not vote again.
//!
//! docs/operations/recovery.md lists the old copies that this check can't detect. Waiting for all voters would detect more, but
//! then one dead node would prevent all others from restarting.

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

/// How long a starting node waits for the answers of all voters. After that, the answers of a majority are enough.
/// It never cuts a round of hellos short.
const GRACE: Duration = Duration::from_secs(1);
/// The pause between two rounds of hellos.
const ROUND: Duration = Duration::from_millis(100);
/// How long a peer may work on a hello. If its disk needs longer to store this start, it goes on, and answers a later
/// hello.
const ANSWER_MAX: Duration = Duration::from_millis(900);
/// The interval between hellos to members that haven't confirmed this disk's start and log yet.
const REGISTER: Duration = Duration::from_secs(5);
/// The interval between hellos while no primary confirms its role. It is short, because `status` then names the members
/// that this node can't reach.
const REGISTER_WHILE_LOST: Duration = Duration::from_secs(1);

/// Identifies this node to its peers, and checks the identity of peers.
pub struct NodeIdentity {
    pub(crate) config: NodeConfig,
    pub disk: DiskId,
    pub incarnation: Incarnation,
    /// A random number chosen at this start, which distinguishes this process from one that runs on a copy of the
    /// folder.
    pub(crate) start: u64,
    pub(crate) folder: NodeFolder,
    pub(crate) logs: NodeLogs,
    pub(crate) addresses: Addresses,
    pub(crate) replica: Replica,
    pub(crate) requests: Arc<Requests>,
    /// Reports clusters that contact this disk while it is blank.
    pub(crate) adoptions: mpsc::Sender<(ClusterId, Lineage)>,
    /// Until when the lengths of peers' logs aren't stored, because this node's disk is slow.
    pub(crate) lengths_paused_until: Arc<Mutex<Option<Instant>>>,
    /// The peer address of the last node of this cluster that has greeted this one, and isn't among its members.
    pub(crate) stranger: Mutex<Option<String>>,
}

impl NodeIdentity {
    /// Returns the names of the voters, and of this node even if it has no vote. While a node's disk is being replaced,
    /// both disks are voters, but the node counts once.
    fn voter_names(&self) -> BTreeSet<String> {
        let meta = self.folder.dir.meta();
        let voters = meta.members.iter().filter(|member| member.voter);
        voters.map(|member| member.node.clone()).chain([self.config.name.to_string()]).collect()
    }

    /// Waits until a majority of the voters, including this one, confirm that they know no newer copy of this folder.
    /// Waits a little longer for the other voters. Returns the last log index of each peer that answered.
    pub(crate) async fn check_disk(&self) -> Result<Vec<(String, LogIndex)>, StartError> {
        let began = Instant::now();
        let mut answered: BTreeMap<String, HelloAnswer> = BTreeMap::new();
        let mut told_before = String::new();
        for round in 0_u64.. {
            // Read the members each time, because peers tell new addresses, or even new members.
            let (voters, others, mut unheard) = (self.voter_names(), self.addresses.members(), Vec::new());
            answered.retain(|name, _| others.contains_key(name));
            // Messages count only real voters. A node without a vote needs half of them, which overlaps every majority.
            let is_own_vote = |member: &KnownMember| member.voter && member.node == self.config.name.as_str();
            let uncounted = usize::from(!self.folder.dir.meta().members.iter().any(is_own_vote));
            let unanswered = others.iter().filter(|(name, _)| !answered.contains_key(*name));
            for answer in self.hello_round(unanswered).await {
                match answer {
                    Ok(answer) => {
                        self.judge(&answer)?;
                        answered.insert(answer.node.clone(), answer);
                    }
                    Err(peer) => unheard.push(peer),
                }
            }
            // This disk counts as replaced only if all answers say so, because a single peer's log may contain a
            // membership change that was never committed.
            let replaced = answered.values().filter(|answer| answer.replaced).count();
            if replaced > 0 && replaced == answered.len() && replaced >= voters.len() / 2 {
                return Err(self.replaced());
            }
            // After an interrupted founding, some voters don't know their cluster yet. Their answers count only if all
            // voters answer.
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
            // A silent peer may still be starting, or be far and not measured yet, so only a refusal is logged at once.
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

    /// Tells every member the number of this start, and repeatedly up to which index this disk's log is committed and
    /// durable, so that each member can detect an old copy of the folder.
    pub(crate) async fn announce_start(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut told: BTreeMap<String, LogIndex> = BTreeMap::new();
        let mut health = self.requests.health.subscribe();
        loop {
            let floor = self.durable_committed_index(&running);
            let others = self.addresses.members();
            // If this node finds no primary, it asks all members. Their answers tell it if a recovery has begun a new
            // lineage without this node.
            let lost = !health.borrow_and_update().confirmed || running.chain_trouble().is_some();
            let behind = |name: &String| told.get(name).is_none_or(|told| *told < floor);
            let untold = others.iter().filter(|(name, other)| lost || behind(name) || other.addresses.len() > 1);
            let (mut unheard, mut replaced) = (Vec::new(), 0);
            for answer in self.hello_round(untold).await {
                match answer {
                    Ok(answer) => {
                        replaced += usize::from(answer.replaced);
                        if let Err(error) = self.judge(&answer) {
                            return self.folder.fail(error);
                        }
                        told.insert(answer.node, floor);
                    }
                    Err(peer) => unheard.push(peer),
                }
            }
            // Starting a replica that never votes brings no majority back.
            let members = running.members();
            unheard.retain(|peer| !members.iter().any(|member| member.node == peer.node && member.never_votes()));
            self.replica.set_unheard(unheard);
            // This disk may have been replaced while the node was starting. It counts as replaced only if all answers
            // say so, because a single peer's log may contain a membership change that was never committed. This disk
            // must also be a voter, since the others may not have heard of a new member yet.
            if replaced > 0 && replaced == others.len() && self.is_voter(self.disk) {
                return self.folder.fail(self.replaced());
            }
            tokio::select! {
                // A starting node reports its address before it listens there, so wait a moment.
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

    /// Returns the last log index that is both durable on this disk and committed. A log that later ends before this
    /// index belongs to an old copy of the folder.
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

    /// Sends a hello to each of the nodes in `others`, at all of its known addresses. Later messages go to the address
    /// that answered.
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
                            // If an address answers with an error, that explains more than the silence of another
                            // address.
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
            // These peers are running, and only a certificate is refused. So a new certificate helps, and a restart
            // doesn't.
            let why = refused.into_iter().collect::<Vec<_>>().join("; ");
            for peer in answers.iter_mut().filter_map(|answer| answer.as_mut().err()).filter(|peer| peer.is_down) {
                (peer.is_down, peer.why) = (false, format!("{}: {why}", peer.why));
            }
        }
        answers
    }

    /// Sends a hello to the node `name` at one of its addresses. If the node answers there, the address is remembered.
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
                // The error of the connection itself means little to operators, so only the debug log shows it.
                TransportError::Unreachable(_) => UnheardPeer::silent_at(name, &[address.to_owned()]),
                error => unheard(format!("{name} at {address}: {error}")),
            }
        };
        let channel = addresses.channel(address).map_err(silent)?;
        let answer = match channel.hello(hello, ANSWER_MAX).await {
            Ok(answer) => answer,
            Err(TransportError::Refused(why)) => return Err(unheard(format!("{address} refuses: {why}"))),
            Err(error) => return Err(silent(error)),
        };
        let another = match answer.cluster {
            _ if answer.node != name => format!("{address} is node {}, not {name}", answer.node),
            // A voter that nobody has contacted since the founding doesn't know its cluster yet, but is the right disk.
            cluster if cluster == hello.cluster || (cluster.is_none() && self.is_voter(answer.disk)) => {
                addresses.confirm_address(answer.disk, address);
                return Ok(answer);
            }
            Some((cluster, _)) => format!("{name} at {address} belongs to cluster {cluster}"),
            // A new disk knows nothing about earlier starts of this node, so its answer doesn't count.
            None => format!("{name} at {address} is blank: its disk is new"),
        };
        channel.resolve_again();
        Err(unheard(another))
    }

    fn is_voter(&self, disk: DiskId) -> bool {
        self.folder.dir.meta().members.iter().any(|member| member.disk == disk && member.voter)
    }

    /// Sends a hello to the nodes in `others`, and returns the answers of those that proved their identity.
    pub(crate) async fn ask(&self, others: &KnownPeers) -> Vec<HelloAnswer> {
        self.hello_round(others.iter()).await.into_iter().flatten().collect()
    }

    /// Returns an error if a peer's answer proves that this folder is an old copy of itself.
    fn judge(&self, answer: &HelloAnswer) -> Result<(), StartError> {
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
