//! Decides whom this node greets with a `Hello`: a quorum before it joins its group, and afterwards each member and
//! caller that hasn't accepted its start and log length yet.
//!
//! docs/operations/recovery.md lists the stale copies that go undetected. Waiting for all voters would detect more, but
//! one dead node would then prevent all others from restarting.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_replication::transport::HelloAnswer;
use replicator_types::{DiskId, LogIndex, is_planted};
use tokio::time::sleep;

use super::NodeIdentity;
use crate::{
    config::NodeConfig,
    folder::StartError,
    replica::{ReplicaState, RunningReplica, explain_unheard_peers},
};

/// How many heartbeat intervals a restarted lone voter waits for a call. If its data directory is a stale copy, the
/// real leader retries its heartbeat in each interval.
const LONE_HEARTBEATS: u64 = 8;
/// The minimum of that wait if the caller may be on another computer. A distant caller needs a few round trips to
/// connect. After a power loss, it first waits for its old connection to time out. This wait covers both up to a
/// round-trip time of 800 ms (the simulation's claim `copies-far-away`).
const LONE_REMOTE_WAIT: Duration = Duration::from_secs(10);
/// How long a starting node waits for all peers to respond before a majority of the voters suffices. Checked only
/// between rounds of `Hello` RPCs.
const GRACE: Duration = Duration::from_secs(1);
/// Delay between two rounds of `Hello` RPCs.
const ROUND: Duration = Duration::from_millis(100);
/// Interval for greeting the peers that haven't accepted this node's start and log length yet, or that have several
/// addresses.
const ANNOUNCE: Duration = Duration::from_secs(5);
/// Interval for greeting all peers while no primary confirms its leadership. It is short, because `status` then uses
/// the results to name the unreachable members.
const ANNOUNCE_WHILE_LOST: Duration = Duration::from_secs(1);

/// Returns true if at least `count_min` of the `answers` report that this replica was replaced, and none disagrees. A
/// single peer's log may contain a membership change that was never committed. A witness has no log, and may abstain.
fn is_replaced<'a>(answers: impl Iterator<Item = &'a HelloAnswer> + Clone, count_min: usize) -> bool {
    let mut judges = answers.filter(|answer| answer.replaced || answer.last_log_index > LogIndex(0));
    judges.clone().count() >= count_min.max(1) && judges.all(|answer| answer.replaced)
}

/// Returns how long a restarted lone voter waits for a call. Its peers are on the same computer if they call it at a
/// loopback address, and no proxy stands between that address and the node.
pub(super) fn lone_wait(config: &NodeConfig) -> Duration {
    let local = Duration::from_millis(LONE_HEARTBEATS * config.timing.heartbeat_ms);
    let is_direct = config.peer_listen_address.as_ref().is_none_or(|listening| *listening == config.peer_address);
    if is_direct && config.peer_address.is_loopback() { local } else { local.max(LONE_REMOTE_WAIT) }
}

impl NodeIdentity {
    /// Checks with the peers that this data directory isn't a stale copy (safety rule 2). Stops the node if it is, and
    /// fails if this replica was replaced. Returns the name and last log index of each peer that responded.
    pub(crate) async fn check_disk(&self) -> Result<Vec<(String, LogIndex)>, StartError> {
        if self.folder.dir.meta().lone_start().is_some() {
            let wait_ms = lone_wait(&self.config).as_millis();
            tracing::info!(wait_ms, "the only voter waits for a call, in case its data directory is an old copy");
        }
        // Probe first. Otherwise a peer that can't tell a copy from the original would record the copy's start, and
        // then reject the original, although another peer has rejected the copy.
        let (began, mut silent) = (Instant::now(), BTreeSet::new());
        self.await_quorum(!is_planted("stored-copy"), began, &mut silent).await?;
        let answers = self.await_quorum(false, began, &mut silent).await?;
        self.replica.set_stage(ReplicaState::Checking("starting".into()));
        Ok(answers.into_iter().map(|(node, answer)| (node, answer.last_log_index)).collect())
    }

    /// Greets the peers until all have responded or, [`GRACE`] after `began`, a majority of the voters including this
    /// node. A lone voter goes on while it [awaits callers](Self::why_await_callers). The first round skips the peers
    /// in `silent`, which finally holds the peers that haven't responded.
    async fn await_quorum(
        &self,
        is_probe: bool,
        began: Instant,
        silent: &mut BTreeSet<String>,
    ) -> Result<BTreeMap<String, HelloAnswer>, StartError> {
        let (mut answered, mut logged) = (BTreeMap::<String, HelloAnswer>::new(), String::new());
        loop {
            // Reload the peers in each round, because there may be new callers, addresses or members.
            let (voters, mut pending, is_retry) =
                (self.voter_names(), self.addresses.contacts(), began.elapsed() >= ROUND);
            answered.retain(|name, _| pending.remove(name).is_some());
            let mut greeted = pending.clone();
            greeted.retain(|name, _| !silent.remove(name));
            let (answers, mut unheard) = self.send_hellos(&greeted, is_probe).await;
            self.validate(&answers, is_probe).await;
            answered.extend(answers.into_iter().map(|answer| (answer.node.clone(), answer)));
            pending.retain(|name, _| !answered.contains_key(name));
            if is_replaced(answered.values(), voters.len() / 2) {
                return Err(self.replaced());
            }
            // After an interrupted bootstrap, some voters don't know their cluster yet. Their responses count only if
            // all peers respond.
            let agreeing = answered.values().filter(|it| voters.contains(&it.node) && it.cluster.is_some()).count();
            let is_overdue = began.elapsed() >= GRACE;
            if pending.is_empty() || is_overdue && agreeing >= voters.len() / 2 {
                let Some(why) = self.why_await_callers(began) else {
                    silent.extend(pending.into_keys());
                    return Ok(answered);
                };
                self.replica.set_stage(ReplicaState::Checking(why));
                answered.clear(); // A new caller may have the name of a peer that has responded.
                sleep(ROUND).await;
                continue;
            }
            let exclusion = if is_overdue { self.learn_present_members().await? } else { None };
            if self.voter_names() != voters {
                continue;
            }
            // The message counts this node only if it votes. A non-voter needs half of the real voters, which
            // intersects every majority.
            let own = usize::from(self.is_voter(self.disk));
            let (agreeing, all, needed) = (agreeing + own, voters.len() - 1 + own, voters.len() / 2 + own);
            unheard.retain(|peer| !peer.is_down || voters.contains(&peer.node));
            let why = exclusion.unwrap_or_else(|| explain_unheard_peers(&unheard, all));
            // An unresponsive peer may still be starting, or be distant and have no measured round trip yet. So only a
            // rejection is logged at once.
            if !why.is_empty() && why != logged && (is_retry && is_overdue || unheard.iter().any(|peer| !peer.is_down))
            {
                tracing::warn!("can't start yet: {why}");
                logged.clone_from(&why);
            }
            self.replica.set_stage(ReplicaState::Checking(format!(
                "asking the voters whether this disk is the newest copy of itself: {agreeing} of {all} agree, {needed} are needed. {why}"
            )));
            sleep(ROUND).await;
        }
    }

    /// Explains why a lone voter, whose check `began` at that time, can't start yet: its cluster may still call, or an
    /// unknown caller hasn't responded. `None` if it can start, or isn't alone.
    fn why_await_callers(&self, began: Instant) -> Option<String> {
        self.folder.dir.meta().lone_start()?;
        let wait = lone_wait(&self.config);
        match self.replica.unknown_callers.check(Instant::now) {
            Err(error) => Some(error.to_string()),
            Ok(()) => (began.elapsed() < wait).then(|| {
                let seconds = wait.as_secs_f64();
                format!("as the only voter, it waits {seconds} s for a call, in case its data directory is an old copy")
            }),
        }
    }

    /// Keeps every peer informed of this node's incarnation and of its durable, committed log index, so that each can
    /// detect a stale copy of the data directory later. Stops the node if it turns out to be stale or replaced.
    pub(crate) async fn announce_start(self: Arc<Self>, running: Arc<RunningReplica>) {
        let (mut accepted, mut health) = (BTreeMap::<String, LogIndex>::new(), self.requests.health.subscribe());
        loop {
            let (floor, mut peers) = (self.hello().floor, self.addresses.contacts());
            let member_count = peers.values().filter(|peer| peer.is_member).count();
            // Without a primary, greet all peers. Their responses reveal whether a recovery has started a new lineage
            // without this node.
            let is_lost = !health.borrow_and_update().confirmed || running.chain_trouble().is_some();
            peers.retain(|name, peer| is_lost || accepted.get(name) < Some(&floor) || peer.addresses.len() > 1);
            let (answers, mut unheard) = self.send_hellos(&peers, false).await;
            self.validate(&answers, false).await;
            // Report only the members that a quorum may need.
            let members = running.members();
            unheard.retain(|peer| members.iter().any(|member| member.node == peer.node && !member.never_votes()));
            self.replica.set_unheard(unheard);
            // This replica may have been replaced during startup. It must be a voter, because the others may not have
            // heard of a new learner yet.
            if answers.len() >= member_count && is_replaced(answers.iter(), 1) && self.is_voter(self.disk) {
                return self.folder.fail(self.replaced());
            }
            accepted.extend(answers.into_iter().map(|answer| (answer.node, floor)));
            tokio::select! {
                () = self.addresses.wait_for_changes() => {
                    accepted.clear();
                    sleep(ROUND).await; // A starting peer may report its address before it listens there.
                }
                _ = health.changed() => {}
                () = sleep(if is_lost { ANNOUNCE_WHILE_LOST } else { ANNOUNCE }) => {}
            }
        }
    }

    /// Greets each peer that rejects this node's RPCs: it may have restarted on a stale copy or a new disk, and know no
    /// other node. A leader's heartbeats show that at once. Without a primary, the members that are down are greeted too.
    pub(crate) async fn greet_returning_peers(self: Arc<Self>) {
        let channels = self.addresses.channels();
        loop {
            sleep(ROUND).await;
            let (mut peers, unheard) = (self.addresses.contacts(), self.replica.unheard());
            let is_awaited = |name: &String| unheard.iter().any(|peer| peer.node == *name && peer.is_down);
            let is_lost = !self.requests.health.get().confirmed;
            peers.retain(|name, peer| channels.take_rejection(&peer.addresses) || is_lost && is_awaited(name));
            self.send_hellos(&peers, false).await; // `announce_start` validates this node itself.
        }
    }

    /// Returns the names of the voters, plus this node's name even if it isn't a voter. During a replacement, a node's
    /// old and new disk ids are both voters, but its name counts once.
    fn voter_names(&self) -> BTreeSet<String> {
        let meta = self.folder.dir.meta();
        let voters = meta.members.iter().filter(|member| member.voter);
        voters.map(|member| member.node.clone()).chain([self.config.name.to_string()]).collect()
    }

    pub(super) fn is_voter(&self, disk: DiskId) -> bool {
        self.folder.dir.meta().members.iter().any(|member| member.disk == disk && member.voter)
    }

    pub(super) fn replaced(&self) -> StartError {
        StartError::Refused(format!(
            "disk {} is no longer a member: another disk has joined as {}. To put this node back in its place, stop that one and start this one with \
             --rejoin",
            self.disk, self.config.name
        ))
    }
}
