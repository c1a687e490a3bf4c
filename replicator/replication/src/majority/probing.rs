//! Spares a leader the search for the end of a follower's log.
//!
//! openraft bisects the log by *probes*, each of which costs a round trip and carries a full batch of entries. Nothing
//! is committed until then. But a vote names the voter's last entry, and is only sent when that is durable. If the
//! leader has the same entry, the two logs match up to there, and the leader can answer the probes itself. It also does
//! so for a disk that it has just added to the group, whose log is blank.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use openraft::raft::{StreamAppendError, StreamAppendResult};
use replicator_storage::Log;
use replicator_types::DiskId;

use super::{
    notices::Append,
    types::{LogId, TypeConfig, position},
};

/// Where the logs of other disks ended when they voted for this replica, or joined its group.
#[derive(Clone)]
pub(super) struct VoterLogs {
    log: Arc<dyn Log>,
    ends: Arc<Mutex<Ends>>,
}

/// The term in which each disk voted or joined, and the disk's last entry then. None for a blank log.
type Ends = BTreeMap<DiskId, (u64, Option<LogId>)>;

impl VoterLogs {
    pub(super) fn new(log: Arc<dyn Log>) -> Self {
        Self { log, ends: Arc::default() }
    }

    fn ends(&self) -> MutexGuard<'_, Ends> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record_vote(&self, voter: DiskId, term: u64, last: LogId) {
        self.ends().insert(voter, (term, Some(last)));
    }

    /// Records that `disk` is about to join. If it has entries after all, it only gets them once more.
    pub(super) fn record_newcomer(&self, disk: DiskId, term: u64) {
        self.ends().insert(disk, (term, None));
    }

    /// Forgets the end of a log that has changed.
    pub(super) fn forget(&self, voter: DiskId) {
        self.ends().remove(&voter);
    }

    /// Returns the voter's answer to an append, if it follows from the vote. `is_untouched` says that the voter has got
    /// no entries since.
    pub(super) fn predict(
        &self,
        voter: DiskId,
        append: &Append,
        is_untouched: bool,
    ) -> Option<StreamAppendResult<TypeConfig>> {
        let (term, end) = *self.ends().get(&voter)?;
        let Some(end) = end else {
            if append.prev_log_id.is_none() && append.entries.is_empty() {
                return Some(Ok(None)); // A commit notice between two probes tells a blank disk nothing.
            }
            let lacked = append.prev_log_id.filter(|_| is_untouched && term == append.vote.leader_id.term);
            if lacked.is_none() {
                self.forget(voter); // This append is sent, so the log is no longer blank.
            }
            return lacked.map(|lacked| Err(StreamAppendError::Conflict(lacked)));
        };
        let is_shared = term == append.vote.leader_id.term && self.log.holds(position(&end)).unwrap_or(false);
        let last = append.entries.last().filter(|_| is_shared)?.log_id;
        predict(end, append.prev_log_id, last, is_untouched)
    }
}

/// Answers an append of the entries after `previous` up to `last`, for a log that matches up to its `end`.
fn predict(
    end: LogId,
    previous: Option<LogId>,
    last: LogId,
    is_untouched: bool,
) -> Option<StreamAppendResult<TypeConfig>> {
    if previous < Some(end) {
        return Some(Ok(Some(last.min(end))));
    }
    previous.filter(|previous| is_untouched && *previous > end).map(|lacked| Err(StreamAppendError::Conflict(lacked)))
}

#[cfg(test)]
mod tests {
    use replicator_types::Position;

    use super::{super::types::log_id, *};

    #[test]
    fn leader_confirms_only_what_the_voter_had() {
        let at = |index| log_id(Position::new(1, index));
        let answer = |previous, last, is_untouched| {
            let answer = predict(at(100), Some(at(previous)), at(last), is_untouched)?;
            Some(answer.ok().map(|matched| matched.unwrap().index))
        };
        assert_eq!((answer(50, 60, true), answer(90, 120, true)), (Some(Some(60)), Some(Some(100))));
        assert_eq!(answer(100, 120, true), None, "the voter needs these entries");
        assert_eq!(answer(110, 120, true), Some(None), "a conflict");
        assert_eq!(answer(110, 120, false), None, "the voter may have them by now");
    }
}
