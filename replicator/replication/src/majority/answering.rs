//! A follower's responses to AppendEntries requests. Heartbeats are acknowledged even while the disk is busy.
//!
//! After a restart or a vote, openraft delays heartbeat responses until its next log flush. With a slow disk, the
//! leader would consider the follower lost, reject writes and pause its heartbeats, causing a needless election. So a
//! heartbeat is acknowledged *early*, once openraft has accepted the leader's vote and the entry at `prev_log_id` is
//! durable. Heartbeats have their own stream, which is recognizable only by never carrying entries.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{errors::RaftError, raft::StreamAppendResult};
use replicator_storage::Log;
use replicator_types::{Position, is_planted};
use tokio::{sync::watch, time::Instant};

use super::{
    MajorityRaft,
    batching::in_batches,
    notices::Append,
    read_state,
    repeats::{Repeats, VotedTerm},
    types::{TypeConfig, position},
};

/// After an early acknowledgement, acceptable heartbeats bypass openraft for this long. Reads trigger heartbeats, and
/// openraft keeps each heartbeat in memory until the flush completes.
const PASS_PERIOD: Duration = Duration::from_millis(25);

pub(super) type AppendResponse = Result<StreamAppendResult<TypeConfig>, RaftError<TypeConfig>>;
pub(super) type Appends = BoxStream<'static, Append>;

/// Responds to a stream of AppendEntries requests in order, and stops after the first error.
pub(super) fn answer(
    raft: MajorityRaft,
    log: Arc<dyn Log>,
    voted: VotedTerm,
    appends: Appends,
) -> BoxStream<'static, AppendResponse> {
    let (pipeline, answered_early, repeats) = (raft.clone(), watch::Sender::default(), Repeats::new(voted));
    dispatch(
        appends,
        move |heartbeat| {
            let (raft, log, answered_early) = (raft.clone(), log.clone(), answered_early.clone());
            Box::pin(repeats.clone().answer_or(heartbeat, |new| answer_heartbeat(raft, log, answered_early, new)))
        },
        move |rest| {
            let store = |batches| pipeline.stream_append(batches).map_ok(|answer| answer.map_err(Into::into));
            in_batches(rest, |batches| store(batches).map_err(RaftError::Fatal).boxed())
        },
    )
}

/// Passes requests to `heartbeat` one at a time, until a request has entries. That request and the rest of the stream
/// go to `pipeline`.
fn dispatch(
    appends: Appends,
    heartbeat: impl Fn(Append) -> BoxFuture<'static, AppendResponse> + Send + 'static,
    pipeline: impl FnOnce(Appends) -> BoxStream<'static, AppendResponse> + Send + 'static,
) -> BoxStream<'static, AppendResponse> {
    let answers = stream::unfold(Some((appends, heartbeat, pipeline)), |state| async move {
        let (mut appends, heartbeat, pipeline) = state?;
        let append = appends.next().await?;
        if !append.entries.is_empty() {
            return Some((pipeline(stream::iter([append]).chain(appends).boxed()), None));
        }
        let answer = heartbeat(append).await;
        let state = matches!(answer, Ok(Ok(_))).then_some((appends, heartbeat, pipeline));
        Some((stream::iter([answer]).boxed(), state))
    });
    answers.flatten().boxed()
}

async fn answer_heartbeat(
    raft: MajorityRaft,
    log: Arc<dyn Log>,
    answered_early: watch::Sender<Option<Instant>>,
    heartbeat: Append,
) -> AppendResponse {
    let (vote, previous) = (heartbeat.vote, heartbeat.prev_log_id);
    let is_accepted = || async {
        // openraft handles requests in order, so this sees the effect of a heartbeat that was just passed to it.
        let follows = read_state(&raft, move |state| *state.vote_ref() == vote).await.unwrap_or(false);
        follows && previous.is_none_or(|previous| has_durably(&*log, position(&previous)))
    };
    let pass = async { raft.append_entries(heartbeat).await.map(|answer| answer.map_err(Into::into)) };
    pass_unless_accepted(&answered_early, pass, is_accepted).await.unwrap_or(Ok(Ok(previous)))
}

/// Returns openraft's response, or `None` if `is_accepted` allows an early acknowledgement. Polling `pass` submits the
/// heartbeat to openraft.
async fn pass_unless_accepted<A: Future<Output = bool>>(
    answered_early: &watch::Sender<Option<Instant>>,
    pass: impl Future<Output = AppendResponse>,
    is_accepted: impl Fn() -> A,
) -> Option<AppendResponse> {
    let is_recent = answered_early.borrow().is_some_and(|at| at.elapsed() < PASS_PERIOD);
    if is_recent && is_accepted().await {
        return None;
    }
    tokio::select! {
        biased;
        answer = pass => Some(answer),
        true = is_accepted(), if !is_planted("heartbeat-waits-for-disk") => {
            answered_early.send_replace(Some(Instant::now()));
            None
        }
    }
}

/// Returns true if the leader's entry `previous`, and thus every earlier entry, is durable here.
///
/// Comparing `previous` with the end of the log isn't enough: the log may end with uncommitted entries of a later term,
/// and lack `previous`. Acknowledging it could let the leader commit entries that no quorum has. A purged position
/// counts, because it is committed and covered by a durable image. With a slow disk, a heartbeat may still name such a
/// position.
fn has_durably(log: &dyn Log, previous: Position) -> bool {
    let ends = log.ends();
    let is_purged = ends.purged.is_some_and(|purged| previous.index <= purged.index && previous <= purged);
    is_purged || ends.durable >= Some(previous) && log.holds(previous).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use openraft::{EntryPayload, raft::StreamAppendError};
    use replicator_storage::{LogEnds, LogRecord, OnDurable, StorageError};
    use replicator_types::{DiskId, LogIndex};

    use super::{
        super::types::{Entry, Vote, log_id},
        *,
    };

    /// A log with these entries, which is purged up to index 3. The last one isn't durable yet.
    struct UnflushedLog(Vec<Position>);

    impl Log for UnflushedLog {
        fn ends(&self) -> LogEnds {
            let durable = self.0.len().checked_sub(2).map(|at| self.0[at]);
            LogEnds { purged: Some(Position::new(3, 3)), last: self.0.last().copied(), durable }
        }

        fn append(&self, _: Vec<LogRecord>, _: OnDurable) -> Result<(), StorageError> {
            unreachable!("nothing is written")
        }

        fn read(&self, from: LogIndex, to: LogIndex, _: usize) -> Result<Vec<LogRecord>, StorageError> {
            let found = self.0.iter().filter(|position| (from..to).contains(&position.index));
            Ok(found.map(|&position| LogRecord { position, payload: Bytes::new() }).collect())
        }

        fn truncate_after(&self, _: Option<Position>) -> Result<(), StorageError> {
            unreachable!("nothing is written")
        }

        fn purge_through(&self, _: Position) -> Result<(), StorageError> {
            unreachable!("nothing is written")
        }
    }

    #[test]
    fn follower_confirms_no_entry_that_it_lacks() {
        let at = Position::new;
        let log = UnflushedLog(vec![at(3, 4), at(3, 5), at(4, 6), at(4, 7)]);
        assert!(has_durably(&log, at(3, 5)) && has_durably(&log, at(4, 6)));
        assert!(has_durably(&log, at(3, 2)) && !has_durably(&log, at(4, 2)), "an image covers the first one");
        assert!(!has_durably(&log, at(4, 7)), "it isn't on the disk");
        assert!(!has_durably(&log, at(3, 8)), "its term is lower than that of the log's end, and the log lacks it");
        assert!(!has_durably(&log, at(3, 6)), "the log has another entry there");
    }

    /// Sends appends with these numbers of entries on a stream that stays open, to a follower whose disk hangs.
    fn answers(
        entries: &'static [u64],
        heartbeat: StreamAppendResult<TypeConfig>,
    ) -> BoxStream<'static, AppendResponse> {
        let entry = |index| Entry { log_id: log_id(Position::new(1, index)), payload: EntryPayload::Blank };
        let append = move |count: u64| Append {
            vote: Vote::new(1, DiskId(1)),
            prev_log_id: None,
            entries: (0..count).map(entry).collect(),
            leader_commit: None,
        };
        let appends: Vec<_> = entries.iter().copied().map(append).collect();
        let appends = stream::iter(appends).chain(stream::pending()).boxed();
        dispatch(appends, move |_| std::future::ready(Ok(heartbeat.clone())).boxed(), |_| stream::pending().boxed())
    }

    #[test]
    fn stream_ends_after_an_error_though_the_leader_keeps_it_open() {
        let mut answers = answers(&[0, 0], Err(StreamAppendError::HigherVote(Vote::new(2, DiskId(2)))));
        assert!(matches!(answers.next().now_or_never(), Some(Some(Ok(Err(_))))));
        assert!(matches!(answers.next().now_or_never(), Some(None)));
    }

    #[test]
    fn only_heartbeats_are_answered_before_the_disk_is_ready() {
        let mut answers = answers(&[0, 0, 1, 0], Ok(None));
        assert_eq!([(); 3].map(|()| answers.next().now_or_never().is_some()), [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_disk_queues_one_accepted_heartbeat_per_period() {
        let answered_early = watch::Sender::default();
        // Returns whether openraft gets the heartbeat, and whether the leader gets an answer.
        let send = |is_accepted: bool| {
            let mut is_passed = false;
            let pass = async {
                is_passed = true;
                std::future::pending::<AppendResponse>().await
            };
            let answer = pass_unless_accepted(&answered_early, pass, || std::future::ready(is_accepted)).now_or_never();
            (is_passed, answer.is_some())
        };
        assert_eq!(send(true), (true, true));
        tokio::time::advance(PASS_PERIOD / 2).await;
        assert_eq!(send(true), (false, true));
        assert_eq!(send(false), (true, false), "only openraft may answer a deposed leader");
        tokio::time::advance(PASS_PERIOD / 2).await;
        assert_eq!(send(true), (true, true), "a skipped heartbeat doesn't extend the period");
    }
}
