//! Raft's ReadIndex on the leader: finds the log index that a linearizable read must see (safety rule 11).
//!
//! The read index is the commit index when the read arrives, but at least the index of the leader's first entry in its
//! term. Until that entry commits, a new leader may not know everything that its predecessor committed.
//!
//! The index is valid once a quorum has acknowledged a request sent after the read arrived
//! ([`confirming`](super::confirming)). To save messages, the leader resends its last heartbeat only to the fastest
//! followers that complete a quorum: one follower, with three voters. It contacts the other voters only after a
//! timeout.

use std::{mem, pin::pin, time::Duration};

use openraft::{LinearizerOption, ReadPolicy, async_runtime::watch::WatchReceiver as _};
use replicator_types::{LogIndex, Position, is_planted};

use super::{Majority, network::Links, types::position};
use crate::Strategy as _;

/// How long a read waits for the fastest quorum before the leader sends heartbeats to the remaining voters.
const FASTEST_QUORUM_TIMEOUT: Duration = Duration::from_millis(2);

impl Majority {
    /// Returns the read index for a read that arrives now, or `None` if this replica can't confirm its leadership.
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
        // Within its lease, openraft returns the index without a heartbeat round. The lease isn't trusted: only
        // `confirmations` validates the index.
        let unconfirmed = self.raft.get_local_read_linearizer(LinearizerOption::new(None, true)).await.ok()?;
        let read_from @ Position { epoch, index } = position(unconfirmed.read_log_id().log_id());
        assert!(committed <= Some(read_from), "a read from {read_from}, below the commit {committed:?} (9)");

        let metrics = self.raft.server_metrics();
        let voters = || metrics.borrow_watched().membership_config.membership().get_joint_config().clone();
        let mut confirmed = pin!(confirmations.confirmed(read, self.disk, epoch.0, voters));
        followers.resend_to_fastest(&voters(), self.disk);
        // After the first timeout, contact the remaining voters. Then check once per heartbeat interval whether to give
        // up.
        let (mut wait, mut has_asked_all) = (FASTEST_QUORUM_TIMEOUT, false);
        while tokio::time::timeout(wait, &mut confirmed).await.is_err() {
            let term = metrics.borrow_watched().vote.leader_id.term;
            if !mem::replace(&mut has_asked_all, true) {
                followers.resend_to_remaining(&voters(), read);
                wait = limits.heartbeat();
            } else if term != epoch.0 || followers.is_paused() || !followers.has_quorum(&self.raft) {
                return None;
            }
        }
        if is_planted("early-read") {
            return committed.map(|committed| committed.index);
        }
        Some(index)
    }
}
