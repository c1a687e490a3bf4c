//! Lets a follower acknowledge repeated heartbeats without involving openraft.
//!
//! The leader resends its last heartbeat for each batch of reads ([`reading`](super::reading)), often thousands of
//! times per second. It only needs to know that the follower hasn't moved to a later term, and a follower persists its
//! vote before it acts in a new term. So a duplicate of a just-accepted heartbeat is acknowledged directly, unless the
//! follower has begun to persist a vote for a later term (safety rule 11).

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{
    answering::AppendResponse,
    notices::Append,
    types::{LogId, Vote},
};

/// How long an acknowledgement is reused. Below the minimum `heartbeat_ms`, so that openraft still sees a heartbeat in
/// every interval.
const REPEAT_MAX: Duration = Duration::from_millis(4);

/// The highest term for which this process has begun to persist a vote. Clones share the value.
#[derive(Clone, Default)]
pub(super) struct VotedTerm(Arc<AtomicU64>);

impl VotedTerm {
    pub(super) fn get(&self) -> u64 {
        self.0.load(SeqCst)
    }

    pub(super) fn raise(&self, vote: &Vote) {
        self.0.fetch_max(vote.leader_id.term, SeqCst);
    }
}

/// A heartbeat's `(vote, prev_log_id, leader_commit)`.
type Content = (Vote, Option<LogId>, Option<LogId>);

/// Detects duplicate heartbeats on one stream. Clones share the state.
#[derive(Clone)]
pub(super) struct Repeats {
    voted: VotedTerm,
    /// The last heartbeat that wasn't a duplicate, and when it was accepted. `None` if it was rejected.
    last: Arc<Mutex<Option<(Content, Instant)>>>,
}

impl Repeats {
    pub(super) fn new(voted: VotedTerm) -> Self {
        Self { voted, last: Arc::default() }
    }

    /// Acknowledges `heartbeat` directly if it is a recent duplicate and its term is still current. Otherwise passes it
    /// to `answer`.
    pub(super) async fn answer_or<F: Future<Output = AppendResponse>>(
        self,
        heartbeat: Append,
        answer: impl FnOnce(Append) -> F,
    ) -> AppendResponse {
        let content = (heartbeat.vote, heartbeat.prev_log_id, heartbeat.leader_commit);
        let is_repeat = self.last().is_some_and(|(last, at)| last == content && at.elapsed() < REPEAT_MAX);
        if is_repeat && self.voted.get() <= heartbeat.vote.leader_id.term {
            return Ok(Ok(heartbeat.prev_log_id));
        }
        let answer = Box::pin(answer(heartbeat)).await;
        *self.last() = matches!(answer, Ok(Ok(_))).then(|| (content, Instant::now()));
        answer
    }

    fn last(&self) -> MutexGuard<'_, Option<(Content, Instant)>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use replicator_types::{DiskId, Position};

    use super::{super::types::log_id, *};

    #[tokio::test(start_paused = true)]
    async fn openraft_gets_news_periodic_heartbeats_and_those_of_a_deposed_leader() {
        let repeats = Repeats::new(VotedTerm::default());
        let is_passed = |commit| {
            let (vote, leader_commit) = (Vote::new(5, DiskId(1)), Some(log_id(Position::new(5, commit))));
            let (heartbeat, mut is_passed) =
                (Append { vote, prev_log_id: None, entries: Vec::new(), leader_commit }, false);
            let pass = |_| {
                is_passed = true;
                std::future::ready(Ok(Ok(None)))
            };
            assert!(matches!(repeats.clone().answer_or(heartbeat, pass).now_or_never(), Some(Ok(Ok(None)))));
            is_passed
        };
        repeats.voted.raise(&Vote::new(5, DiskId(1)));
        assert_eq!([1, 1, 2, 2].map(is_passed), [true, false, true, false]);
        tokio::time::advance(REPEAT_MAX).await;
        assert_eq!([2, 2].map(is_passed), [true, false]);
        repeats.voted.raise(&Vote::new(6, DiskId(2)));
        assert!(is_passed(2));
    }
}
