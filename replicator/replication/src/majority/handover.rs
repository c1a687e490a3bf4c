//! Transfers leadership to a voter that can take it.
//!
//! openraft doesn't check whether the voter can take over, and can't call a transfer off. So the leader first lets the
//! successor catch up, then holds back new entries until the successor has stored all, and only then tells openraft.
//! Each wait lasts as long as the successor makes progress. If the successor then doesn't take over, the leader must
//! end its leadership, because openraft does that only by its own election timer, which is off.

use std::time::Duration;

use openraft::{ServerState, async_runtime::watch::WatchReceiver as _, raft::VoteRequest};
use replicator_types::{DiskId, is_planted};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Majority, MajorityRaft,
    elections::VOTE_MAX,
    network::Links,
    types::{Address, Vote},
};
use crate::{ChangeError, transport::PeerChannel};

/// How long a successor that answers heartbeats may store nothing. Two round trips and two of the leader's flushes are
/// added.
const STALL_MAX: Duration = Duration::from_secs(5);
/// How often the leader looks for new answers to its heartbeats.
pub(super) const POLL: Duration = Duration::from_millis(5);

/// What a leader knows about its successor.
#[derive(Debug, Clone, Copy)]
struct Successor {
    /// Whether the successor is in contact with the leader, or was away and may still send its first answer.
    is_in_contact: bool,
    /// Whether the successor has answered a heartbeat since the transfer began.
    has_answered: bool,
    /// How many of the required entries the successor isn't known to have.
    lacks: u64,
    /// Whether the successor has stored nothing for too long.
    is_stalled: bool,
}

impl Successor {
    /// Returns whether the successor has caught up, or why the leader waits no longer.
    fn has_caught_up(self) -> Result<bool, String> {
        if !self.is_in_contact || self.is_stalled && !self.has_answered {
            return Err("it doesn't answer".into());
        }
        if self.is_stalled && self.lacks > 0 {
            return Err(format!("it is {} entries behind, and stores no more: check its disk and link", self.lacks));
        }
        Ok(self.has_answered && self.lacks == 0)
    }
}

impl Majority {
    /// Transfers leadership. Returns when the voter was asked to take over.
    ///
    /// # Errors
    /// If this replica isn't the leader, or the voter can't lead. Nothing has changed then.
    pub(super) async fn hand_over(&self, to: DiskId) -> Result<(), ChangeError> {
        let (began, mut last_round) = (Instant::now(), Duration::MAX);
        self.raft.trigger().heartbeat().await.map_err(|_| ChangeError::Stopping)?;
        // Entries that arrive during one round are left for the next. Writes wait for the last round, so it must be
        // short.
        while last_round > self.stall_max(to) {
            let round_began = Instant::now();
            self.catch_up(to, began, true).await?;
            if round_began.elapsed() >= last_round {
                return Err(ChangeError::Refused("it stores entries more slowly than they arrive".into()));
            }
            last_round = round_began.elapsed();
        }
        self.wait_for_machine(to).await?;
        let _held_back = self.proposing.write().await;
        self.catch_up(to, began, true).await?;
        let term = self.raft.server_metrics().borrow_watched().vote.leader_id.term;
        self.raft.trigger().transfer_leader(to).await.map_err(|_| ChangeError::Stopping)?;
        if !is_planted("endless-transfer") {
            self.runtime.spawn(end_leadership(self.raft.clone(), self.links.clone(), term, to));
        }
        Ok(())
    }

    /// Waits until the machine of a successor that has the log can answer clients. The node compares the machines only
    /// periodically, so a successor that has just caught up still counts as unable.
    async fn wait_for_machine(&self, to: DiskId) -> Result<(), ChangeError> {
        let began = Instant::now();
        while self.is_unable(to) && self.raft.is_leader() {
            if !self.links.followers.is_in_contact(to) {
                return Err(ChangeError::Refused("it doesn't answer".into()));
            }
            if began.elapsed() > self.stall_max(to) {
                return Err(ChangeError::Refused(
                    "its state machine can't answer clients yet, and another one's can".into(),
                ));
            }
            sleep(self.links.limits.heartbeat()).await;
        }
        Ok(())
    }

    /// Whether a member that is out of contact is worth waiting for, unlike a stopped one. After a network partition,
    /// its connection recovers only within seconds. After a start, its first heartbeat takes several round trips.
    async fn may_return(&self, disk: DiskId) -> bool {
        let had_outage = |channel: PeerChannel| channel.had_outage_within(2 * self.stall_max(disk));
        !self.links.followers.hesitation(disk).is_zero()
            || channel(&self.raft, &self.links, disk).is_some_and(had_outage)
            || answers(&self.raft, &self.links, disk, self.stall_max(disk)).await
    }

    fn stall_max(&self, successor: DiskId) -> Duration {
        STALL_MAX + 2 * (self.links.limits.round_trip(successor) + self.log.flush_time())
    }

    /// Waits until the member has answered a heartbeat since `began`, and has all entries that were proposed so far.
    pub(super) async fn catch_up(&self, to: DiskId, began: Instant, must_vote: bool) -> Result<(), ChangeError> {
        let last = self.raft.with_raft_state(|state| state.log_ids.last().map(|id| id.index)).await;
        let entries = last.map_err(|_| ChangeError::Stopping)?.map_or(0, |last| last + 1);
        let (mut metrics, mut least_lack, mut progressed) = (self.raft.metrics(), u64::MAX, Instant::now());
        let mut may_return = false;
        loop {
            let (matched, is_joint) = {
                let now = metrics.borrow_watched();
                let members = now.membership_config.membership();
                let matched = now.replication.as_ref().and_then(|all| all.get(&to).copied());
                (
                    matched.filter(|_| !must_vote || members.voter_ids().any(|disk| disk == to)),
                    members.get_joint_config().len() > 1,
                )
            };
            let matched = matched.ok_or_else(|| {
                ChangeError::Refused("this node isn't the primary any more, or the other one has no vote".to_owned())
            })?;
            if is_planted("transfer-to-itself") && to == self.disk {
                return Ok(());
            }
            let lacks = entries.saturating_sub(matched.map_or(0, |id| id.index + 1));
            if lacks < least_lack {
                (least_lack, progressed) = (lacks, Instant::now());
            }
            let (is_in_contact, has_answered) =
                (self.links.followers.is_in_contact(to), self.links.followers.has_answered(to, began));
            may_return = may_return || !is_in_contact && !has_answered && self.may_return(to).await;
            let successor = Successor {
                is_in_contact: is_in_contact || may_return && !has_answered,
                has_answered,
                lacks,
                is_stalled: progressed.elapsed() > self.stall_max(to),
            };
            // The next leader would notice an abandoned change of the voters only after a while.
            if successor.has_caught_up().map_err(ChangeError::Refused)? && (!is_joint || successor.is_stalled) {
                return Ok(());
            }
            if let Ok(Err(_)) = timeout(POLL, metrics.changed()).await {
                return Err(ChangeError::Stopping);
            }
        }
    }
}

/// Keeps the followers from an election while the successor `to` stores its vote, and ends this replica's leadership of
/// `term` if the successor doesn't take over. The replica then gives its vote for the next term to the successor, as if
/// that had asked for it. So if the successor is only slow, it still wins. Otherwise the voters elect another leader.
async fn end_leadership(raft: MajorityRaft, links: Links, term: u64, to: DiskId) {
    let (metrics, began) = (raft.server_metrics(), Instant::now());
    let leads = || {
        let now = metrics.borrow_watched();
        now.state == ServerState::Leader && now.vote.leader_id.term == term
    };
    let beat = async {
        while leads() {
            links.followers.repeat_heartbeats();
            sleep(links.limits.heartbeat()).await;
        }
    };
    let give_up = async {
        loop {
            let patience = links.limits.takeover(to);
            sleep(patience).await;
            // A replica that is storing its vote answers other requests, but no heartbeats.
            let hesitates = links.followers.hesitation(to) > patience / 2 && began.elapsed() < VOTE_MAX;
            if hesitates && answers(&raft, &links, to, patience).await {
                continue;
            }
            if !leads() {
                return;
            }
            let node = address(&raft, to).map(|address| address.node);
            tracing::warn!(node, "the next primary is slow to take over; the voters may elect another one");
            // In a transfer, a leader gives its vote although others still follow it.
            let leadership_transfer_from = Some(metrics.borrow_watched().vote);
            let last_log_id = raft.data_metrics().borrow_watched().last_log;
            let request = VoteRequest { vote: Vote::new(term + 1, to), last_log_id, leadership_transfer_from };
            // The heartbeats must end even if this replica's disk hangs.
            let vote = timeout(patience, raft.vote(request)).await;
            if !matches!(vote, Ok(Ok(_))) {
                return;
            }
        }
    };
    tokio::select! {
        () = beat => {}
        () = give_up => {}
    }
}

/// Whether the member's process answers a request.
async fn answers(raft: &MajorityRaft, links: &Links, disk: DiskId, bound: Duration) -> bool {
    let Some(channel) = channel(raft, links, disk) else { return false };
    channel.clock(bound).await.is_ok()
}

fn channel(raft: &MajorityRaft, links: &Links, disk: DiskId) -> Option<PeerChannel> {
    links.peers.member(disk, &address(raft, disk)?.peer).ok()
}

fn address(raft: &MajorityRaft, disk: DiskId) -> Option<Address> {
    raft.server_metrics().borrow_watched().membership_config.membership().get_node(&disk).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: Successor = Successor { is_in_contact: true, has_answered: true, lacks: 0, is_stalled: false };

    #[test]
    fn leader_waits_for_a_fresh_answer_and_all_entries() {
        assert_eq!(READY.has_caught_up(), Ok(true));
        assert_eq!(Successor { has_answered: false, ..READY }.has_caught_up(), Ok(false));
        assert_eq!(Successor { lacks: 3, ..READY }.has_caught_up(), Ok(false));
    }

    #[test]
    fn unreachable_or_stalled_voter_is_refused_with_a_reason() {
        let why = |successor: Successor| successor.has_caught_up().unwrap_err();
        assert_eq!(why(Successor { is_in_contact: false, ..READY }), "it doesn't answer");
        assert!(why(Successor { lacks: 3, is_stalled: true, ..READY }).starts_with("it is 3 entries behind"));
    }
}
