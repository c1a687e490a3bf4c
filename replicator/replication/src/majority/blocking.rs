//! Detects a leader that can't commit, although another leader could.
//!
//! Heartbeat responses don't wait for disks. So a leader can be in contact with a quorum in which too few replicas
//! persist entries, for example because its own disk hangs. A follower may reach voters that the leader can't, but
//! starts no election while it receives heartbeats.

use std::{collections::BTreeSet, time::Duration};

use openraft::async_runtime::watch::WatchReceiver as _;
use replicator_types::DiskId;
use tokio::time::Instant;

use super::MajorityRaft;

/// How long the commit index may stand still, with entries pending, before the leader counts as stalled. Four round
/// trips are added.
const STALL_MAX: Duration = Duration::from_secs(8);

/// Tracks how long a leader's commit index has been stalled.
#[derive(Default)]
pub(super) struct CommitWatch(Option<Stall>);

/// A period in which entries were pending, and the commit index didn't advance.
#[derive(Clone, Copy)]
struct Stall {
    since: Instant,
    term: u64,
    committed: Option<u64>,
    /// The last log index when the stall began.
    awaited: Option<u64>,
}

impl CommitWatch {
    /// Returns true if commits have stalled for too long, and the other voters might form a working quorum. A voter
    /// counts if it has persisted the stalled entries, or is out of contact with this leader. Call once per heartbeat
    /// interval.
    pub(super) fn blocks_others(
        &mut self,
        raft: &MajorityRaft,
        round_trip: Duration,
        is_in_contact: impl Fn(DiskId) -> bool,
    ) -> bool {
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        let (term, committed) = (now.vote.leader_id.term, now.cluster_committed.map(|id| id.index));
        let lasting = self.0.take().filter(|stall| (stall.term, stall.committed) == (term, committed));
        let Some(matched) = now.replication.as_ref().filter(|_| now.last_log_index > committed) else { return false };
        let stall = lasting.unwrap_or(Stall { since: Instant::now(), term, committed, awaited: now.last_log_index });
        self.0 = Some(stall);
        let has_stored = |disk| matched.get(&disk).copied().flatten().map(|id| id.index) >= stall.awaited;
        let may_store = |disk| disk != now.id && (has_stored(disk) || !is_in_contact(disk));
        let has_majority =
            |voters: &BTreeSet<DiskId>| voters.iter().filter(|disk| may_store(**disk)).count() > voters.len() / 2;
        stall.since.elapsed() > STALL_MAX + 4 * round_trip
            && now.membership_config.membership().get_joint_config().iter().all(has_majority)
    }
}
