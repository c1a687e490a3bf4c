//! Implements openraft's log storage on top of the node's [`Log`] and [`PromiseStore`].

use std::{
    fmt, io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use replicator_storage::{Log, StorageError};
use replicator_types::{DiskId, LogIndex, codec};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::{
    elections::Elections,
    types::{Entry, LogId, SavedVote, TypeConfig, Vote, log_id, position, to_entry, to_record},
};
use crate::{PromiseStore, applying::ApplyTarget};

/// Soft limit on the payload bytes of one AppendEntries request, and of one chunk of `entries_stream`.
const READ_BYTES_MAX: usize = 1 << 20;

/// A vote's ceiling ([`PromiseStore::save_vote`]) is the next multiple of this many terms. The step is large because
/// changing the ceiling costs extra fsyncs.
const CEILING_TERMS: u64 = 1_000;

/// openraft's handle to the log and the persisted vote. The Raft core and each replication task hold a clone.
#[derive(Clone)]
pub(super) struct LogStore {
    /// This replica's id.
    pub(super) own: DiskId,
    pub(super) log: Arc<dyn Log>,
    pub(super) promises: Arc<dyn PromiseStore>,
    pub(super) elections: Elections,
    /// The commit position, used to assert that no committed entry is truncated.
    pub(super) committable: watch::Receiver<ApplyTarget>,
}

impl LogStore {
    /// Reads `from..to`, up to about `bytes_max` bytes. A cache miss is read on the blocking pool, because this thread
    /// also sends heartbeats.
    async fn entries(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (from, to) = (LogIndex(from), LogIndex(to));
        let records = match self.log.read_cached(from, to, bytes_max) {
            Some(records) => records,
            None => {
                let log = self.log.clone();
                let read = tokio::task::spawn_blocking(move || log.read(from, to, bytes_max)).await;
                read.map_err(io::Error::other)?.map_err(io::Error::other)?
            }
        };
        records.into_iter().map(|record| to_entry(record).map_err(invalid)).collect()
    }

    /// Waits until all earlier log writes are durable.
    async fn flush_log(&self) -> io::Result<()> {
        let ends = self.log.ends();
        if ends.durable == ends.last {
            return Ok(()); // Even an empty flush could queue behind an idle disk's latency probe.
        }
        let (done, flushed) = oneshot::channel();
        self.log.flush(Box::new(move |result| drop(done.send(result)))).map_err(io::Error::other)?;
        flushed.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    fn last_vote(&self) -> io::Result<Option<Vote>> {
        let vote = self.promises.vote().map(|vote| codec::decode(&vote)).transpose().map_err(invalid)?;
        Ok(vote.map(|SavedVote(vote)| vote))
    }

    /// Rewrites the last vote at startup to persist its ceiling, so that the next vote needs only one fsync. The
    /// ceiling is missing if `meta` holds the vote itself, as after a recovery.
    pub(super) async fn prepare_ceiling(&self) -> io::Result<()> {
        match self.last_vote()? {
            Some(vote) => self.write_vote(vote).await,
            None => Ok(()),
        }
    }

    async fn write_vote(&self, vote: Vote) -> io::Result<()> {
        // The ceiling names a replica id that doesn't exist, so it can't equal a real vote.
        let nobody = DiskId(!self.own.0);
        let ceiling = Vote::new((vote.leader_id.term / CEILING_TERMS + 1) * CEILING_TERMS, nobody);
        let (own, ceiling) = (codec::encode(&SavedVote(vote)), codec::encode(&SavedVote(ceiling)));
        self.promises.save_vote(own, ceiling).await.map_err(io::Error::other)
    }

    /// Persists `vote`, unless the stored vote has the same term and candidate.
    async fn store_vote(&self, vote: Vote) -> io::Result<()> {
        // If only `committed` differs, skip the fsync: the stored vote already excludes other candidates in this term.
        if let Some(last) = self.last_vote()? {
            if last.leader_id == vote.leader_id {
                return Ok(());
            }
            // Within a term, only a committed vote may replace another vote: it records that the other voters elected a
            // different candidate.
            let is_next = last.leader_id.term < vote.leader_id.term
                || last.leader_id.term == vote.leader_id.term && vote.committed;
            assert!(is_next, "a vote for {vote} after one for {last} (10)");
        }
        let began = Instant::now();
        self.write_vote(vote).await?;
        // Election pacing depends on how long this replica takes to persist a vote for a candidate.
        if !vote.committed {
            self.elections.record_vote(&vote, began.elapsed());
        }
        Ok(())
    }
}

pub(super) fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Converts `range` to half-open bounds `(from, to)`.
fn range_of(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(&from) => from,
        Bound::Excluded(&before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&to) => to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend,
    {
        let (from, to) = range_of(&range);
        self.entries(from, to, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.entries(start, end, READ_BYTES_MAX).await
    }

    /// Streams committed entries for openraft to apply. Usually they are few and cached. After a restart, the range may
    /// span the whole log, so it is read in chunks.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + fmt::Debug + OptionalSend,
    {
        let (from, to) = range_of(&range);
        if let Some(records) = self.log.read_cached(LogIndex(from), LogIndex(to), READ_BYTES_MAX)
            && records.last().is_some_and(|last| last.position.index.0 + 1 == to)
        {
            return stream::iter(records.into_iter().map(|record| to_entry(record).map_err(invalid))).left_stream();
        }
        let store = self.clone();
        let pieces = stream::try_unfold((store, from), move |(store, from)| async move {
            let piece = if from < to { store.entries(from, to, READ_BYTES_MAX).await? } else { Vec::new() };
            let last = piece.last().map(|entry| entry.log_id.index);
            Ok::<_, io::Error>(last.map(|last| (stream::iter(piece.into_iter().map(Ok)), (store, last + 1))))
        });
        pieces.try_flatten().boxed().right_stream()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.last_vote()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let ends = self.log.ends();
        Ok(LogState { last_purged_log_id: ends.purged.map(log_id), last_log_id: ends.last.map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Also flushes earlier log writes, because openraft treats them as durable once the vote is saved (safety rule 4).
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        // Raise the term first, so that `Repeats` stops acknowledging an older leader's heartbeats (safety rule 11).
        self.elections.voted.raise(vote);
        future::try_join(self.flush_log(), self.store_vote(*vote)).await?;
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries.into_iter().map(to_record).collect();
        let done =
            Box::new(move |result: Result<(), StorageError>| callback.io_completed(result.map_err(io::Error::other)));
        self.log.append(records, done).map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let (last, committed) = (last.as_ref().map(position), self.committable.borrow().committed());
        assert!(committed <= last, "a truncation to {last:?}, below the commit {committed:?} (7)");
        self.log.truncate_after(last).map_err(io::Error::other)
    }

    async fn purge(&mut self, through: LogId) -> Result<(), io::Error> {
        self.log.purge_through(position(&through)).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::Mutex,
        thread::{self, ThreadId},
    };

    use bytes::Bytes;
    use futures::{FutureExt, future::BoxFuture};
    use openraft::EntryPayload;
    use replicator_chain::Promise;
    use replicator_storage::{LogEnds, LogRecord, OnDurable};
    use replicator_types::Position;

    use super::*;
    use crate::majority::RaftTiming;

    /// A log whose entries 5 and later are in memory. Remembers on which threads it was read.
    #[derive(Default)]
    struct HalfCachedLog(Mutex<Vec<ThreadId>>);

    impl Log for HalfCachedLog {
        fn ends(&self) -> LogEnds {
            LogEnds::default()
        }

        fn append(&self, _: Vec<LogRecord>, _: OnDurable) -> Result<(), StorageError> {
            unreachable!("nothing is written")
        }

        fn read(&self, from: LogIndex, to: LogIndex, _: usize) -> Result<Vec<LogRecord>, StorageError> {
            self.0.lock().unwrap().push(thread::current().id());
            let record = |index| LogRecord { position: Position::new(1, index), payload: Bytes::from_static(&[0]) };
            Ok((from.0..to.0).map(record).collect())
        }

        fn read_cached(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Option<Vec<LogRecord>> {
            if from.0 < 5 { None } else { self.read(from, to, bytes_max).ok() }
        }

        fn truncate_after(&self, _: Option<Position>) -> Result<(), StorageError> {
            unreachable!("nothing is written")
        }

        fn purge_through(&self, _: Position) -> Result<(), StorageError> {
            unreachable!("nothing is written")
        }
    }

    /// The stored votes, each with its ceiling.
    #[derive(Default)]
    struct Votes(Mutex<Vec<(Vec<u8>, Vec<u8>)>>);

    impl PromiseStore for Votes {
        fn vote(&self) -> Option<Vec<u8>> {
            self.0.lock().unwrap().last().map(|(vote, _)| vote.clone())
        }

        fn save_vote(&self, vote: Vec<u8>, ceiling: Vec<u8>) -> BoxFuture<'static, Result<(), StorageError>> {
            self.0.lock().unwrap().push((vote, ceiling));
            future::ready(Ok(())).boxed()
        }

        fn promise(&self) -> Promise {
            unreachable!("this is no chain")
        }

        fn save_promise(&self, _: Promise) -> BoxFuture<'static, Result<(), StorageError>> {
            unreachable!("this is no chain")
        }
    }

    fn store(log: Arc<HalfCachedLog>, promises: Arc<Votes>) -> LogStore {
        let (elections, committable) =
            (Elections::new(DiskId(1), RaftTiming::default()), watch::channel(ApplyTarget::of_image(None)).1);
        LogStore { own: DiskId(1), log, promises, elections, committable }
    }

    #[tokio::test]
    async fn stored_vote_ends_the_repeated_answers_to_earlier_leaders() {
        let mut store = store(Arc::default(), Arc::default());
        store.save_vote(&Vote::new(6, DiskId(2))).await.unwrap();
        assert_eq!(store.elections.voted.get(), 6);
    }

    #[tokio::test]
    async fn entries_on_the_disk_are_read_on_another_thread() {
        let log = Arc::new(HalfCachedLog::default());
        let mut store = store(log.clone(), Arc::default());
        for (from, is_cached) in [(3, false), (5, true)] {
            let entries = store.limited_get_log_entries(from, from + 2).await.unwrap();
            assert!(entries.iter().all(|entry| entry.payload == EntryPayload::Blank) && entries.len() == 2);
            let thread = log.0.lock().unwrap().pop();
            assert_eq!(thread == Some(thread::current().id()), is_cached, "from {from}");
        }
        let all: Vec<_> = store.entries_stream(3..8).await.map(|entry| entry.unwrap().log_id.index).collect().await;
        assert_eq!(all, [3, 4, 5, 6, 7]);
    }

    #[tokio::test]
    async fn each_vote_is_stored_once_below_a_ceiling_that_rarely_changes() {
        let votes = Arc::new(Votes::default());
        let mut store = store(Arc::default(), votes.clone());
        let stored = |vote: Vote| codec::encode(&SavedVote(vote));
        for (vote, count, ceiling) in [
            (Vote::new(5, DiskId(2)), 1, 1_000),
            (Vote::new_committed(5, DiskId(2)), 1, 1_000),
            (Vote::new(999, DiskId(1)), 2, 1_000),
            (Vote::new_committed(1_000, DiskId(3)), 3, 2_000),
        ] {
            store.save_vote(&vote).await.unwrap();
            let saved = votes.0.lock().unwrap().clone();
            assert_eq!(saved.len(), count, "{vote}");
            assert_eq!(saved.last().unwrap().1, stored(Vote::new(ceiling, DiskId(!1))), "{vote}");
        }
    }
}
