//! Saves a leader the round trips of searching for the end of a follower's log.
//!
//! If a follower lacks the leader's last entry, openraft bisects the log with *probes*: AppendEntries requests that
//! cost a round trip each, and delay commits. But a vote response names the voter's last entry, and is sent only once
//! that entry is durable. If the leader has the same entry, the logs match up to it (Log Matching), so the leader can
//! answer the probes locally. It does the same for a newly added replica, whose log is empty.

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

/// Where the peers' logs ended when they voted for this replica, or were added by it.
#[derive(Clone)]
pub(super) struct VoterLogs {
    log: Arc<dyn Log>,
    ends: Arc<Mutex<Ends>>,
}

#[derive(Default)]
struct Ends {
    known: BTreeMap<DiskId, LogEnd>,
    /// For each peer, the last term in which it was really sent an AppendEntries request, so that its log may have
    /// grown. Separate from `known`, so that a late vote response doesn't reset it.
    touched: BTreeMap<DiskId, u64>,
}

/// Where a peer's log ended when the peer voted or was added, in `term`.
#[derive(Clone, Copy)]
struct LogEnd {
    term: u64,
    /// The last entry. `None` for an empty log.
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

    /// Records that `disk` is about to join, and assumes that its log is empty. If it isn't, the entries are merely
    /// sent again.
    pub(super) fn record_newcomer(&self, disk: DiskId, term: u64) {
        self.ends().known.insert(disk, LogEnd { term, last: None });
    }

    /// Forgets where `voter`'s log ends, because installing an image changes that.
    pub(super) fn forget(&self, voter: DiskId) {
        self.ends().known.remove(&voter);
    }

    /// Returns `voter`'s response to `append`, if its known log end determines the response. Otherwise returns `None`,
    /// and assumes that the caller sends `append`.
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
                // An empty request without `prev_log_id` matches any log, and changes nothing.
                None => append.entries.is_empty().then_some(Ok(None)),
                Some(lacked) => Some(Err(StreamAppendError::Conflict(lacked))),
            };
        };
        let is_shared = self.log.holds(position(&end)).unwrap_or(false);
        let last = append.entries.last().filter(|_| is_shared)?.log_id;
        predict(end, append.prev_log_id, last, is_untouched)
    }
}

/// Predicts the response to a request with the entries in `(previous, last]`, from a follower whose log matches the
/// leader's through `end`. Predicts a conflict only if `is_untouched`, because the log may otherwise have grown.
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
