//! Both ends of the `Hello` RPC. The sender describes its data directory, and the receiver responds with what it has
//! recorded about that disk id. Both then validate the pair with [`find_staleness`]. If the sender is a stale copy, it
//! stops, and the receiver stores nothing.

use std::time::{Duration, Instant};

use futures::{StreamExt as _, future::join_all, stream::FuturesOrdered};
use replicator_replication::{
    Strategy as _,
    transport::{Hello, HelloAnswer},
};
use replicator_storage::{KnownDisk, KnownMember, Log as _, StorageError};
use replicator_types::{Incarnation, LogIndex, is_planted};

use super::{NodeIdentity, lock};
use crate::{
    addresses::{Addresses, KnownPeers},
    error::EnvelopeError,
    folder::{StartError, blocking},
    replica::{QUORUM_SILENCE, UnheardPeer},
};

/// Base timeout of a `Hello` RPC. A peer that needs longer to persist this node's incarnation finishes the write
/// anyway, and responds to a retry.
const RPC_TIMEOUT: Duration = Duration::from_millis(900);
/// A write of `meta` that takes this long is slow. Peers report their log lengths every few seconds. On a slow disk,
/// persisting every report would build a backlog that delays votes and promises.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// After a slow write of `meta` that took `t`, peers' log lengths aren't persisted for `PAUSE_FACTOR * t`.
const PAUSE_FACTOR: u32 = 5;

/// Explains how `answer` proves that the sender of `hello` is a stale copy: the receiver has seen another start with
/// the same or a higher incarnation, or a longer durable log. `None` if it proves neither.
fn find_staleness(hello: &Hello, answer: &HelloAnswer) -> Option<String> {
    let (HelloAnswer { known_incarnation, known_durable, .. }, end) = (answer, hello.last_log_index);
    if *known_incarnation >= hello.incarnation {
        return Some(format!(
            "has met start {known_incarnation} of this disk, and this is only start {}",
            hello.incarnation
        ));
    }
    (*known_durable > end)
        .then(|| format!("knows that this disk held the log up to {known_durable}, and it ends at {end}"))
}

impl NodeIdentity {
    pub(super) fn hello(&self) -> Hello {
        let last_log_index = self.folder.dir.meta().lone_start().unwrap_or_else(|| self.logs.last_index());
        // Entries that are both durable and committed are never truncated, so only a stale copy can lack them later.
        let durable = self.logs.application.ends().durable.map_or(LogIndex(0), |at| at.index);
        let committed = self.replica.running().ok().and_then(|running| running.strategy.progress().committed_here);
        Hello {
            incarnation: self.incarnation,
            last_log_index,
            floor: durable.min(committed.unwrap_or_default()).min(last_log_index),
            peer_address: self.addresses.own(&self.config.peer_address),
            ..self.probe()
        }
    }

    /// Builds a `Hello` that only reads the receiver's record of this disk id. No start has incarnation 0, so the
    /// receiver treats a probe like the `Hello` of a stale copy.
    pub(super) fn probe(&self) -> Hello {
        Hello {
            cluster: self.folder.dir.meta().cluster,
            node: self.config.name.to_string(),
            disk: self.disk,
            incarnation: Incarnation(0),
            start: self.start,
            last_log_index: self.logs.last_index(),
            floor: LogIndex(0),
            peer_address: String::new(),
        }
    }

    /// Validates the responses to this node's `Hello`, or to its [probe](Self::probe), and records who has accepted it.
    /// Probes must precede all other greetings of this process, whose start would count as a copy's.
    pub(super) async fn validate(&self, answers: &[HelloAnswer], is_probe: bool) {
        for answer in answers {
            self.stop_if_stale(answer).await;
        }
        for answer in answers.iter().filter(|answer| !answer.replaced) {
            self.replica.unknown_callers.record_response(answer.disk);
        }
        let meta = self.folder.dir.meta();
        let is_peer = |it: &HelloAnswer| it.cluster.is_some() && it.cluster == meta.cluster && it.disk != self.disk;
        let mut accepting = answers.iter().filter(|it| !is_probe && is_peer(it) && !it.replaced).map(|it| it.disk);
        lock(&self.accepted_by).extend(accepting.clone());
        // A caller that is no member may know nothing of this disk id, so its consent proves nothing.
        if meta.lone_start().is_some() && accepting.any(|disk| meta.has_member(disk) || meta.members.is_empty()) {
            let _ = self.store(|meta| meta.set_lone_start(None)).await; // An error stops the node.
            self.addresses.greet_again(); // The peers can now learn the log's real length.
        }
    }

    /// Stops the node, and never returns, if `answer` proves that this data directory is a stale copy.
    async fn stop_if_stale(&self, answer: &HelloAnswer) {
        // Build the `Hello` again: the peer may know of entries that have arrived here while the RPC was in flight.
        let proof = find_staleness(&self.hello(), answer);
        let (HelloAnswer { node, disk, .. }, dir) = (answer, self.folder.dir.clone());
        // A rejected lone voter remembers the peer, so that `--rejoin` knows whom to ask. With the peer as a second
        // voter, a stale copy also can't start alone again.
        if (proof.is_some() || answer.replaced) && dir.meta().is_lone_voter() && !dir.meta().has_member(*disk) {
            let peer_address = self.addresses.channels().known_address(*disk).unwrap_or_default();
            let peer = KnownMember { node: node.clone(), disk: *disk, peer_address, voter: proof.is_some() };
            let _ = blocking(move || dir.update(|meta| meta.members.push(peer))).await; // The node stops anyway.
        }
        let Some(proof) = proof else { return };
        self.folder.fail(StartError::Damage(format!(
            "{} is an old copy of this node's data directory: {node} {proof}. Its votes may be outdated, so it must not take part. Start the node with \
             --rejoin: it sets the directory's content aside and joins as a new disk",
            self.folder.dir.path().display()
        )));
        std::future::pending().await
    }

    /// Sends a `Hello` or a [probe](Self::probe) to all addresses of `peers`, concurrently. Returns one result for each
    /// peer: the valid response from its most likely address, or the failure.
    pub(crate) async fn send_hellos(&self, peers: &KnownPeers, is_probe: bool) -> (Vec<HelloAnswer>, Vec<UnheardPeer>) {
        let hello = if is_probe { self.probe() } else { self.hello() };
        let calls = peers.iter().map(async |(name, peer)| {
            let calls = peer.addresses.iter().map(|address| self.send_hello(&self.addresses, name, address, &hello));
            let (mut answers, mut unheard) =
                (calls.collect::<FuturesOrdered<_>>(), UnheardPeer::silent_at(name, &peer.addresses));
            while let Some(answer) = answers.next().await {
                match answer {
                    // An error response is more informative than an unreachable address.
                    Err(why) if unheard.is_down && !why.is_down => unheard = why,
                    Err(_) => {}
                    answer => return answer,
                }
            }
            Err(unheard)
        });
        let results = join_all(calls).await;
        let rejected = Vec::from_iter(self.addresses.channels().refused_certificates()).join("; ");
        let unheard = results.iter().filter_map(|result| result.clone().err()).map(|peer| match peer.is_down {
            // A certificate was rejected, so the peer is probably running, and a restart is no remedy.
            true if !rejected.is_empty() => UnheardPeer::rejecting(&peer.node, format!("{}: {rejected}", peer.why)),
            _ => peer,
        });
        (results.iter().flatten().cloned().collect(), unheard.collect())
    }

    /// Sends `hello` to `address`, and checks that the responder is the node `name` of this cluster. If so, later
    /// messages to that node go to `address`.
    pub(super) async fn send_hello(
        &self,
        addresses: &Addresses,
        name: &str,
        address: &str,
        hello: &Hello,
    ) -> Result<HelloAnswer, UnheardPeer> {
        let failed = |error| UnheardPeer::failed(name, address, error);
        let channel = addresses.channel(address).map_err(failed)?;
        let answer = channel.hello(hello, RPC_TIMEOUT).await.map_err(failed)?;
        let why = match answer.cluster {
            _ if answer.node != name => format!("{address} is node {}, not {name}", answer.node),
            // A voter that nobody has contacted since the bootstrap doesn't know its cluster yet. Its disk id
            // identifies it.
            cluster if cluster == hello.cluster || (cluster.is_none() && self.is_voter(answer.disk)) => {
                addresses.confirm_address(answer.disk, address);
                return Ok(answer);
            }
            Some((cluster, _)) => format!("{name} at {address} belongs to cluster {cluster}"),
            // A new replica knows nothing of this node's earlier starts, so its response doesn't count.
            None => format!("{name} at {address} has a new, empty data directory"),
        };
        channel.resolve_again();
        Err(UnheardPeer::rejecting(name, why))
    }

    /// Responds to a peer's `Hello`. Unless the peer is a stale copy or was replaced, first adds it to the address
    /// book, and persists its start if it is a member (safety rule 2).
    ///
    /// # Errors
    /// If the peer belongs to another cluster or lineage, or `meta` can't be written.
    pub async fn on_hello(&self, hello: Hello) -> Result<HelloAnswer, EnvelopeError> {
        if let Some((ours, theirs)) = self.folder.dir.meta().cluster.zip(hello.cluster) {
            self.check_history(ours, theirs)?;
            self.record_call(theirs, hello.disk);
        }
        let answer = self.describe_record(&hello);
        let is_sound = find_staleness(&hello, &answer).is_none() || is_planted("stored-copy");
        // A node greets itself if it has taken over a peer's address.
        if is_sound && hello.cluster.is_some() && !answer.replaced && hello.disk != self.disk {
            // The caller may be the only node that can tell whether this node is a stale copy, so greet it too.
            let needs_greeting = !lock(&self.accepted_by).contains(&hello.disk);
            self.addresses.on_caller(&hello.node, &hello.peer_address, needs_greeting);
            self.record_start(&hello, answer.known_durable.max(hello.floor)).await?;
        }
        Ok(answer)
    }

    /// Returns this node's identity, and what it has recorded about the sender of `hello`.
    fn describe_record(&self, hello: &Hello) -> HelloAnswer {
        let (meta, running, last_log_index) = (self.folder.dir.meta(), self.replica.running(), self.logs.last_index());
        let known = meta.peers.get(&hello.disk).filter(|_| hello.disk != self.disk).copied().unwrap_or_default();
        let matched = running.as_ref().ok().and_then(|running| {
            let progress = running.strategy.progress();
            let (_, matched) = progress.matched.into_iter().find(|it| it.0 == hello.disk && it.0 != self.disk)?;
            Some(matched.min(progress.committed?)) // A new primary may still truncate entries above the commit index.
        });
        // For a repeated `Hello`, report the preceding incarnation. Otherwise the peer would mistake its own start for
        // another copy's start.
        let is_repeated = (known.incarnation, known.start) == (hello.incarnation, hello.start);
        // On a slow disk, `meta` lags seconds behind the group's membership, so check both.
        let is_member =
            meta.has_member(hello.disk) || running.as_ref().is_ok_and(|running| running.member(hello.disk).is_some());
        // A node with a shorter log may lack the entry that added the peer, unless it is the group's current leader.
        let silence = running.ok().and_then(|running| running.strategy.group().progress().quorum_silent_for);
        let is_informed = last_log_index >= hello.last_log_index || silence.is_some_and(|it| it < QUORUM_SILENCE);
        // A stale copy that leads itself would report all disks as replaced that have joined since it was made.
        let is_informed = is_informed && (meta.lone_start().is_none() || meta.peers.contains_key(&hello.disk));
        let has_namesake = meta.members.iter().any(|member| member.node == hello.node);
        HelloAnswer {
            cluster: meta.cluster,
            node: self.config.name.to_string(),
            disk: self.disk,
            known_incarnation: Incarnation(known.incarnation.0.saturating_sub(is_repeated.into())),
            known_durable: known.durable.max(matched.unwrap_or_default()),
            last_log_index,
            replaced: hello.cluster.is_some() && has_namesake && !is_member && is_informed,
            disk_full: !self.logs.application.capacity().open,
        }
    }

    /// Persists the incarnation of `hello`'s sender, and its `durable` log index. Neither value ever decreases. Records
    /// only members, because anybody can claim any disk id.
    async fn record_start(&self, hello: &Hello, durable: LogIndex) -> Result<(), StorageError> {
        let (meta, disk) = (self.folder.dir.meta(), hello.disk);
        let known = meta.peers.get(&disk).copied().unwrap_or_default();
        let is_new_start = known.incarnation < hello.incarnation;
        let is_paused = Some(Instant::now()) < *lock(&self.lengths_paused_until) && !is_planted("busy-meta");
        if !meta.has_member(disk) || !is_new_start && (is_paused || known.durable >= durable) {
            return Ok(());
        }
        let record = KnownDisk { incarnation: hello.incarnation, start: hello.start, durable };
        let (folder, paused_until) = (self.folder.clone(), self.lengths_paused_until.clone());
        let storing = blocking(move || {
            let began = Instant::now();
            // The peer may have been removed, or have restarted, since the checks above.
            let stored = folder.update_promises(|meta| {
                if meta.has_member(disk) {
                    meta.peers.entry(disk).or_default().advance(record);
                }
            });
            // This runs even if the caller has timed out.
            if began.elapsed() >= SLOW_WRITE {
                *lock(&paused_until) = Some(Instant::now() + PAUSE_FACTOR * began.elapsed());
            }
            stored
        });
        match is_new_start {
            true => storing.await,
            // A log length may be persisted late: a slow disk must not make this node look dead.
            false => tokio::time::timeout(SLOW_WRITE, storing).await.unwrap_or(Ok(())),
        }
    }
}
