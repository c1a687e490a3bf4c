//! Spares a leader the search for the end of a follower's log.
//!
//! If a follower lacks the leader's last entry, openraft bisects the log by *probes*, each of which costs a round trip.
//! Nothing is committed until then. But a vote names the voter's last entry, and is only sent when that is durable. If the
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

#[derive(Default)]
struct Ends {
    known: BTreeMap<DiskId, LogEnd>,
    /// The last term in which each disk was sent an append. A late vote must not undo that.
    touched: BTreeMap<DiskId, u64>,
}

/// Where a disk's log ended when it voted or joined.
#[derive(Clone, Copy)]
struct LogEnd {
    term: u64,
    /// The last entry. None for a blank log.
    last: Option<LogId>,
}

impl VoterLogs {
    pub(super) fn new(log: Arc<dyn Log>) -> Self {
        Self { log, ends: Arc::default() }
    }

    fn ends(&self) -> MutexGuard<'_, Ends> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record_vote(&self, voter: DiskId, term: u64, last: LogId) {
        self.ends().known.insert(voter, LogEnd { term, last: Some(last) });
    }

    /// Records that `disk` is about to join. If it has entries after all, it only gets them once more.
    pub(super) fn record_newcomer(&self, disk: DiskId, term: u64) {
        self.ends().known.insert(disk, LogEnd { term, last: None });
    }

    /// Forgets the end of a log that has changed.
    pub(super) fn forget(&self, voter: DiskId) {
        self.ends().known.remove(&voter);
    }

    /// Returns the voter's answer to an append, if it follows from the vote. Otherwise the append counts as sent.
    pub(super) fn predict(&self, voter: DiskId, append: &Append) -> Option<StreamAppendResult<TypeConfig>> {
        let (mut ends, term) = (self.ends(), append.vote.leader_id.term);
        let is_untouched = ends.touched.get(&voter).is_none_or(|touched| *touched < term);
        let end = ends.known.get(&voter).filter(|end| end.term == term);
        let answer = end.and_then(|end| self.answer(end.last, is_untouched, append));
        if answer.is_none() && is_untouched {
            ends.touched.insert(voter, term);
        }
        answer
    }

    fn answer(
        &self,
        end: Option<LogId>,
        is_untouched: bool,
        append: &Append,
    ) -> Option<StreamAppendResult<TypeConfig>> {
        let Some(end) = end else {
            return match append.prev_log_id {
                _ if !is_untouched => None,
                // A commit notice between two probes tells a blank disk nothing.
                None => append.entries.is_empty().then_some(Ok(None)),
                Some(lacked) => Some(Err(StreamAppendError::Conflict(lacked))),
            };
        };
        let is_shared = self.log.holds(position(&end)).unwrap_or(false);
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
