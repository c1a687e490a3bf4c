//! Answers repeated heartbeats without openraft.
//!
//! The leader repeats its last heartbeat for each round of reads ([`reading`](super::reading)), often thousands of times
//! a second. A repeat tells the follower nothing new. The leader only needs to know that the follower has supported no
//! later term, and a replica stores its vote before it supports one. So a heartbeat that was just accepted gets the same
//! answer again, unless a vote for a later term is stored or being stored.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{
    answering::Answer,
    notices::Append,
    types::{LogId, Vote},
};

/// For how long an answer is repeated. This is below the lowest `heartbeat_ms`, so openraft keeps hearing the leader.
const REPEAT_MAX: Duration = Duration::from_millis(4);

/// The highest term for which this process has begun to store a vote. Clones share it.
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

/// All that a heartbeat says: the leader's vote, the previous entry, and the committed one.
type Content = (Vote, Option<LogId>, Option<LogId>);

/// Recognises the repeats on one stream of heartbeats. Clones share the last heartbeat.
#[derive(Clone)]
pub(super) struct Repeats {
    voted: VotedTerm,
    /// The heartbeat that was last accepted, and when.
    last: Arc<Mutex<Option<(Content, Instant)>>>,
}

impl Repeats {
    pub(super) fn new(voted: VotedTerm) -> Self {
        Self { voted, last: Arc::default() }
    }

    /// Answers a `heartbeat` if it is a repeat. Otherwise calls `answer` for it.
    pub(super) async fn answer_or<F: Future<Output = Answer>>(
        self,
        heartbeat: Append,
        answer: impl FnOnce(Append) -> F,
    ) -> Answer {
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
