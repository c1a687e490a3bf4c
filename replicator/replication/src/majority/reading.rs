//! Finds the log index that a linearizable read must see, at the leader (safety rule 11).
//!
//! The index is the commit index when the read arrives, but at least that of the leader's first entry: until that entry
//! is committed, a new leader may not know all that its predecessor has committed.
//!
//! The index counts once a majority has answered a later message ([`confirming`](super::confirming)). That takes one
//! round trip to as many followers as a majority needs. So the leader repeats its last heartbeat to the quickest ones:
//! with three voters, to one follower. The others are asked only if that answer is late.

use std::{mem, pin::pin, time::Duration};

use openraft::{LinearizerOption, ReadPolicy, async_runtime::watch::WatchReceiver as _};
use replicator_types::{LogIndex, Position, is_planted};

use super::{Majority, network::Links, types::position};
use crate::Strategy as _;

/// How long a read waits for the quickest followers before all are asked.
const QUICK_ANSWER_MAX: Duration = Duration::from_millis(2);

impl Majority {
    /// Returns the index for a read that arrives now. None if this replica isn't confirmed as the leader.
    pub(super) async fn confirm_read(&self) -> Option<LogIndex> {
        if is_planted("stale-read") {
            return self.progress().committed;
        }
        if is_planted("lease-read") {
            let leased = self.raft.get_read_linearizer(ReadPolicy::LeaseRead).await.ok()?;
            return Some(position(leased.read_log_id().log_id()).index);
        }
        let Links { confirmations, followers, limits, .. } = &self.links;
        let (read, committed) = (confirmations.add(), self.snapshots.committed());
        // Within its lease, openraft names the index without a round of heartbeats. Only `confirmations` make it count.
        let unconfirmed = self.raft.get_local_read_linearizer(LinearizerOption::new(None, true)).await.ok()?;
        let read_from @ Position { epoch, index } = position(unconfirmed.read_log_id().log_id());
        assert!(committed <= Some(read_from), "a read from {read_from}, below the commit {committed:?} (9)");

        let metrics = self.raft.server_metrics();
        let voters = || metrics.borrow_watched().membership_config.membership().get_joint_config().clone();
        let mut confirmed = pin!(confirmations.confirmed(read, self.disk, epoch.0, voters));
        followers.ask_quickest(&voters(), self.disk);
        let (mut wait, mut has_asked_all) = (QUICK_ANSWER_MAX, false);
        while tokio::time::timeout(wait, &mut confirmed).await.is_err() {
            let term = metrics.borrow_watched().vote.leader_id.term;
            if !mem::replace(&mut has_asked_all, true) {
                followers.ask_unasked(&voters(), read);
                wait = limits.heartbeat();
            } else if term != epoch.0 || followers.is_quiet() || !followers.has_quorum(&self.raft) {
                return None;
            }
        }
        if is_planted("early-read") {
            return committed.map(|committed| committed.index);
        }
        Some(index)
    }
}
