//! Leadership transfer, with as short a pause of writes as possible.
//!
//! openraft doesn't check that the successor can take over, and can't abort a transfer. So the leader:
//!
//! 1. lets the successor catch up while writes continue,
//! 2. rejects new proposals until the successor has persisted the whole log,
//! 3. starts openraft's transfer, and
//! 4. steps down if the successor doesn't take over. openraft would rely on its election timer, which is disabled.
//!
//! Steps 1 and 2 have no deadline while the successor makes progress.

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
use crate::ChangeError;

/// How long a successor may persist no further entry before the transfer fails. Two round trips and two of the leader's
/// fsyncs are added.
const STALL_MAX: Duration = Duration::from_secs(5);
/// Polling interval for the successor's heartbeat responses.
const POLL: Duration = Duration::from_millis(5);

/// The leader's view of the target of a leadership transfer.
#[derive(Debug, Clone, Copy)]
struct Successor {
    /// True if the successor's heartbeat stream works and no response is overdue.
    is_in_contact: bool,
    /// True if the successor has acknowledged a heartbeat sent since the transfer began.
    has_answered: bool,
    /// The number of required entries that the successor hasn't acknowledged.
    lacks: u64,
    /// True if `lacks` hasn't decreased within the stall timeout.
    is_stalled: bool,
}

impl Successor {
    /// Returns `Ok(true)` if the successor has caught up, `Ok(false)` to keep waiting, or the reason to abort.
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
    /// Transfers leadership to the voter `to`, and returns once openraft has been told to start the transfer. `grace`
    /// extends the time for which `to` may make no progress, and `to` may be silent for `grace / 8`.
    ///
    /// # Errors
    /// If this replica isn't the leader, or `to` isn't a voter or doesn't catch up. Leadership is then unchanged.
    pub(crate) async fn hand_over(&self, to: DiskId, grace: Duration) -> Result<(), ChangeError> {
        let (began, mut last_round) = (Instant::now(), Duration::MAX);
        self.raft.trigger().heartbeat().await.map_err(|_| ChangeError::Stopping)?;
        // Catch up in rounds, each covering the entries that arrived during the previous round. Writes are paused for
        // the final round, so repeat until rounds are short.
        while last_round > self.stall_max(to) + grace {
            let round_began = Instant::now();
            self.catch_up(to, began, grace).await?;
            if round_began.elapsed() >= last_round {
                return Err(ChangeError::Refused("it stores entries more slowly than they arrive".into()));
            }
            last_round = round_began.elapsed();
        }
        let _held_back = self.proposing.write().await;
        self.catch_up(to, began, grace).await?;
        let term = self.raft.server_metrics().borrow_watched().vote.leader_id.term;
        self.raft.trigger().transfer_leader(to).await.map_err(|_| ChangeError::Stopping)?;
        if !is_planted("endless-transfer") {
            self.runtime.spawn(end_leadership(self.raft.clone(), self.links.clone(), term, to));
        }
        Ok(())
    }

    fn stall_max(&self, successor: DiskId) -> Duration {
        STALL_MAX + 2 * (self.links.limits.round_trip(successor) + self.log.flush_time())
    }

    /// Waits until `to` has persisted the leader's current log, and has acknowledged a heartbeat sent since `began`.
    async fn catch_up(&self, to: DiskId, began: Instant, grace: Duration) -> Result<(), ChangeError> {
        let last = super::read_state(&self.raft, |state| state.log_ids.last().map(|id| id.index)).await;
        let entries = last.map_err(|_| ChangeError::Stopping)?.map_or(0, |last| last + 1);
        let (mut metrics, mut least_lack, mut progressed) = (self.raft.metrics(), u64::MAX, Instant::now());
        let mut in_contact_at = Instant::now();
        loop {
            let matched = {
                let now = metrics.borrow_watched();
                let matched = now.replication.as_ref().ok_or(ChangeError::NotPrimary)?.get(&to).copied();
                matched.filter(|_| now.membership_config.membership().voter_ids().any(|disk| disk == to))
            };
            let matched = matched.ok_or_else(|| ChangeError::Refused("it has no vote".to_owned()))?;
            if is_planted("transfer-to-itself") && to == self.disk {
                return Ok(());
            }
            let lacks = entries.saturating_sub(matched.map_or(0, |id| id.index + 1));
            if lacks < least_lack {
                (least_lack, progressed) = (lacks, Instant::now());
            }
            let is_in_contact = self.links.followers.is_in_contact(to);
            if is_in_contact {
                in_contact_at = Instant::now();
            }
            let successor = Successor {
                // A long catch-up on a lossy link would rarely finish if one late heartbeat ended it.
                is_in_contact: is_in_contact || in_contact_at.elapsed() < grace / 8,
                has_answered: self.links.followers.has_answered(to, began),
                lacks,
                is_stalled: progressed.elapsed() > self.stall_max(to) + grace,
            };
            if successor.has_caught_up().map_err(ChangeError::Refused)? {
                return Ok(());
            }
            if let Ok(Err(_)) = timeout(POLL, metrics.changed()).await {
                return Err(ChangeError::Stopping);
            }
        }
    }
}

/// Supervises a leadership transfer to `to`, until this replica no longer leads `term`.
///
/// Keeps sending heartbeats, so that no follower starts an election while `to` persists its vote. If `to` doesn't take
/// over in time, steps down by voting for `to` in the next term, unasked. A successor that is merely slow can thus
/// still win. Otherwise the voters elect another leader.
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
            let takeover_timeout = links.limits.takeover(to);
            sleep(takeover_timeout).await;
            // A replica that is persisting its vote responds to other RPCs, but not to heartbeats.
            let hesitates = links.followers.hesitation(to) > takeover_timeout / 2 && began.elapsed() < VOTE_MAX;
            if hesitates && answers(&raft, &links, to, takeover_timeout).await {
                continue;
            }
            if !leads() {
                return;
            }
            let node = address(&raft, to).map(|address| address.node);
            tracing::warn!(node, "the next primary is slow to take over; the voters may elect another one");
            // Mark the request as a transfer, or openraft would reject it during the leader's lease.
            let leadership_transfer_from = Some(metrics.borrow_watched().vote);
            let last_log_id = raft.data_metrics().borrow_watched().last_log;
            let request = VoteRequest { vote: Vote::new(term + 1, to), last_log_id, leadership_transfer_from };
            // The timeout ensures that heartbeats stop even if this replica's disk hangs.
            let vote = timeout(takeover_timeout, raft.vote(request)).await;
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

/// Returns true if the member `disk` responds to a `Clock` RPC, which needs neither Raft nor its disk.
async fn answers(raft: &MajorityRaft, links: &Links, disk: DiskId, bound: Duration) -> bool {
    let channel = address(raft, disk).and_then(|address| links.peers.member(disk, &address.peer).ok());
    let Some(channel) = channel else { return false };
    channel.clock(bound).await.is_ok()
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
