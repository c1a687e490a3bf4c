//! Feeds committed entries to the state machine in log order, or an image (a snapshot) in place of purged entries.
//!
//! A strategy only publishes its commit position, as an [`ApplyTarget`]. The [`ApplyFeeder`] pulls entries from the log
//! at the state machine's pace. So a state machine that is slow, halted or loading an image never delays votes,
//! heartbeats or appends, and its backlog stays on disk.

use std::{
    error::Error,
    mem,
    sync::{Arc, Mutex, PoisonError},
};

use futures::FutureExt;
use replicator_storage::{Log, LogRecord};
use replicator_types::{LogIndex, Position, is_planted};
use tokio::sync::watch;

use crate::{ApplySink, CommittedEntry, Images, ProposalOutcome, UnreadableEntry};

/// Maximum number of entries in a batch read from the log.
const ENTRIES_MAX: u64 = 1_024;
/// Soft limit on the payload bytes of a batch read from the log.
const BYTES_MAX: usize = 4 << 20;

/// The position that the state machine should reach, as published by the strategy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ApplyTarget {
    /// The position of an image that replaces the log up to there. A state machine that is behind it must load the
    /// image.
    pub(crate) image: Option<Position>,
    /// The last committed entry.
    pub(crate) to: Option<Position>,
}

impl ApplyTarget {
    /// Returns the last position that is known to be committed.
    pub(crate) fn committed(&self) -> Option<Position> {
        self.image.max(self.to)
    }

    /// Returns a target with the image at `at` and no committed entries after it.
    pub(crate) const fn of_image(at: Option<Position>) -> Self {
        Self { image: at, to: at }
    }
}

/// A one-batch cache of committed entries that the strategy has just read. It saves the [`ApplyFeeder`] a second log
/// read while the state machine is caught up.
#[derive(Clone, Default)]
pub(crate) struct ReadAhead(Arc<Mutex<Vec<CommittedEntry>>>);

impl ReadAhead {
    /// Caches consecutive committed `entries`. Drops them if the previous batch hasn't been taken: the state machine is
    /// then lagging, and will read them from the log.
    pub(crate) fn offer(&self, entries: Vec<CommittedEntry>) {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.is_empty() {
            *waiting = entries;
        }
    }

    /// Empties the cache, and returns the batch if it starts at `next`.
    fn take(&self, next: LogIndex) -> Option<Vec<CommittedEntry>> {
        let waiting = mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.first().is_some_and(|(first, _)| first.index == next).then_some(waiting)
    }
}

/// The task that feeds committed entries and images to the state machine.
pub(crate) struct ApplyFeeder {
    pub(crate) log: Arc<dyn Log>,
    pub(crate) sink: Arc<dyn ApplySink>,
    /// This node's images. `None` if the log is never purged.
    pub(crate) images: Option<Arc<dyn Images>>,
    pub(crate) ahead: ReadAhead,
    /// Decodes a log record into an entry for the state machine.
    pub(crate) decode: fn(LogRecord) -> Result<CommittedEntry, UnreadableEntry>,
}

/// A handle that observes the [`ApplyFeeder`]. Dropping the last clone stops the feeder's task.
#[derive(Clone)]
pub(crate) struct AppliedProgress {
    /// The index of the next entry to apply.
    next: watch::Receiver<LogIndex>,
    /// The feeder's fatal error, if any.
    failed: watch::Receiver<Option<String>>,
}

impl AppliedProgress {
    /// Waits until the committed entry `last`, a proposal's last entry, is applied. Returns `Unknown` if the feeder
    /// stops first.
    pub(crate) async fn proposal_outcome(mut self, last: LogIndex) -> ProposalOutcome {
        self.next.wait_for(|next| last < *next).await.map_or(ProposalOutcome::Unknown, |_| ProposalOutcome::Applied)
    }

    /// Completes with the error if the feeder fails. The process must then exit.
    pub(crate) async fn failed(mut self) -> String {
        let why = self.failed.wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        match why {
            Some(why) => why,
            None => std::future::pending().await, // The node is stopping.
        }
    }
}

impl ApplyFeeder {
    /// Spawns the feeder with [`ApplySink::spawn_feeder`]. The state machine must already have loaded the image that
    /// `committable` currently names.
    pub(crate) fn start(self, committable: watch::Receiver<ApplyTarget>) -> AppliedProgress {
        let next = LogIndex::after(committable.borrow().image);
        let ((next_index, next), (fail, failed)) = (watch::channel(next), watch::channel(None));
        let sink = self.sink.clone();
        let feeding = async move {
            tokio::select! {
                ended = self.run(committable, &next_index) => {
                    fail.send_replace(ended.err().map(|error| error.to_string()));
                }
                () = next_index.closed() => {}
            }
        };
        sink.spawn_feeder(feeding.boxed());
        AppliedProgress { next, failed }
    }

    /// Drives the state machine towards `committable` until that channel closes. Publishes progress in `next_index`.
    async fn run(
        self,
        mut committable: watch::Receiver<ApplyTarget>,
        next_index: &watch::Sender<LogIndex>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        loop {
            let next = *next_index.borrow();
            let ApplyTarget { image, to } = *committable.borrow_and_update();
            let end = LogIndex::after(to);
            if let Some(image) = image.filter(|image| image.index >= next) {
                let images = self.images.clone().ok_or("this group keeps its whole log, and has no images")?;
                let entered = match is_planted("skipped-image") {
                    true => Ok(()),
                    false => images.enter(image).await,
                };
                match entered {
                    Ok(()) => drop(next_index.send_replace(image.index.next())),
                    // A newer image has superseded this image, which may have been deleted. Load the newer image next.
                    Err(_) if committable.borrow().image > Some(image) => {}
                    Err(error) => return Err(error.into()),
                }
            } else if next < end {
                let batch = match self.ahead.take(next) {
                    Some(ahead) => ahead,
                    None => self.read(next, end)?,
                };
                if let Some(&(last, _)) = batch.last() {
                    let count = batch.len() as u64;
                    assert_eq!(last.index.0 + 1, next.0 + count, "{count} entries from {next} on end at {last} (15)");
                    self.sink.apply(batch).await;
                    next_index.send_replace(last.index.next());
                    continue;
                }
                // The entries were purged. Wait for the strategy to publish the image that replaces them.
                if committable.changed().await.is_err() {
                    return Ok(());
                }
            } else if committable.changed().await.is_err() {
                return Ok(());
            }
        }
    }

    /// Reads one batch from the start of `next..end`. Returns an empty batch if `next` has been purged.
    fn read(&self, next: LogIndex, end: LogIndex) -> Result<Vec<CommittedEntry>, Box<dyn Error + Send + Sync>> {
        let to = LogIndex(end.0.min(next.0 + ENTRIES_MAX));
        let records = self.log.read(next, to, BYTES_MAX)?;
        if records.first().is_none_or(|first| first.position.index != next) {
            // Installing an image may have purged the log concurrently. Any other gap is fatal.
            if self.log.ends().purged.is_none_or(|purged| purged.index < next) {
                return Err(format!("the committed entry {next} is not in the log").into());
            }
            return Ok(Vec::new());
        }
        Ok(records.into_iter().map(self.decode).collect::<Result<_, _>>()?)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::{
        pin::pin,
        sync::atomic::{AtomicBool, Ordering::Relaxed},
        task::{Context, Wake, Waker},
    };

    use bytes::Bytes;
    use futures::future::BoxFuture;
    use replicator_storage::{LogEnds, OnDurable, StorageError};
    use tokio::sync::{Semaphore, mpsc};

    use super::*;
    use crate::{Image, ImagesError};

    /// A log in memory, whose entries have consecutive indexes from 0 on.
    #[derive(Default)]
    pub(crate) struct MemoryLog(Mutex<(u64, Vec<LogRecord>)>);

    impl Log for MemoryLog {
        fn ends(&self) -> LogEnds {
            let log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let at = |index: u64| index.checked_sub(1).map(|index| Position::new(1, index));
            LogEnds { purged: at(log.0), last: at(log.1.len() as u64), durable: at(log.1.len() as u64) }
        }

        fn append(&self, records: Vec<LogRecord>, _: OnDurable) -> Result<(), StorageError> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).1.extend(records);
            Ok(())
        }

        fn read(&self, from: LogIndex, to: LogIndex, _: usize) -> Result<Vec<LogRecord>, StorageError> {
            let log = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let wanted = from.0.max(log.0)..to.0;
            Ok(log.1.iter().filter(|record| wanted.contains(&record.position.index.0)).cloned().collect())
        }

        fn truncate_after(&self, _: Option<Position>) -> Result<(), StorageError> {
            unreachable!("nothing that is committed is cut off")
        }

        fn purge_through(&self, through: Position) -> Result<(), StorageError> {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).0 = through.index.0 + 1;
            Ok(())
        }
    }

    /// A machine that takes a batch or an image only when the test allows it, and reports what it took.
    struct Machine {
        allowed: Semaphore,
        took: mpsc::UnboundedSender<(u64, u64)>,
    }

    impl Machine {
        async fn take(self: Arc<Self>, first: u64, last: u64) {
            self.allowed.acquire().await.expect("it is never closed").forget();
            self.took.send((first, last)).expect("the test listens");
        }
    }

    impl ApplySink for Arc<Machine> {
        fn apply(&self, batch: Vec<CommittedEntry>) -> BoxFuture<'static, ()> {
            let index = |entry: Option<&CommittedEntry>| entry.expect("a batch has entries").0.index.0;
            self.clone().take(index(batch.first()), index(batch.last())).boxed()
        }
    }

    impl Images for Machine {
        fn newest(&self) -> Option<Image> {
            None
        }

        fn get(self: Arc<Self>, _: Position, _: Vec<crate::Member>) -> BoxFuture<'static, Result<Image, ImagesError>> {
            unreachable!("strategies get images")
        }

        fn enter(self: Arc<Self>, at: Position) -> BoxFuture<'static, Result<(), ImagesError>> {
            self.take(at.index.0, at.index.0).map(Ok).boxed()
        }
    }

    #[test]
    fn read_ahead_serves_a_machine_that_keeps_up() {
        let entries = |from: u64, to: u64| (from..to).map(|index| (Position::new(1, index), None)).collect::<Vec<_>>();
        let ahead = ReadAhead::default();
        ahead.offer(entries(0, 3));
        ahead.offer(entries(3, 5)); // The earlier entries haven't been taken yet.
        assert_eq!(ahead.take(LogIndex(0)), Some(entries(0, 3)));
        ahead.offer(entries(5, 9));
        assert_eq!(ahead.take(LogIndex(3)), None);
        assert_eq!(ahead.take(LogIndex(5)), None, "what the machine can't take now is not kept");
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    #[test]
    fn feeder_sleeps_between_a_purge_and_its_image() {
        let (took, mut taken) = mpsc::unbounded_channel();
        let (log, machine) = (Arc::new(MemoryLog::default()), Arc::new(Machine { allowed: Semaphore::new(1), took }));
        let image = Some(Position::new(1, 7));
        log.purge_through(Position::new(1, 7)).unwrap();
        let applying = ApplyFeeder {
            log,
            sink: Arc::new(machine.clone()),
            images: Some(machine),
            ahead: ReadAhead::default(),
            decode: |_| unreachable!("the log is empty"),
        };
        let (commit, committable) = watch::channel(ApplyTarget { image: None, to: Some(Position::new(1, 3)) });
        let (next_index, woken) = (watch::Sender::new(LogIndex(0)), Arc::new(Woken::default()));
        let (mut running, waker) = (pin!(applying.run(committable, &next_index)), Waker::from(woken.clone()));
        let mut poll = || running.as_mut().poll(&mut Context::from_waker(&waker));
        assert!(poll().is_pending() && !woken.0.load(Relaxed));
        commit.send_replace(ApplyTarget::of_image(image));
        assert!(woken.0.load(Relaxed) && poll().is_pending());
        assert_eq!(taken.try_recv(), Ok((7, 7)));
    }

    #[tokio::test]
    async fn machine_receives_committed_entries_on_demand() {
        let (took, mut taken) = mpsc::unbounded_channel();
        let (log, machine) = (Arc::new(MemoryLog::default()), Arc::new(Machine { allowed: Semaphore::new(0), took }));
        let applying = ApplyFeeder {
            log: log.clone(),
            sink: Arc::new(machine.clone()),
            images: Some(machine.clone()),
            ahead: ReadAhead::default(),
            decode: |record| Ok((record.position, Some(record.payload))),
        };
        let (commit, committable) = watch::channel(ApplyTarget::of_image(None));
        let (next_index, mut next) = watch::channel(LogIndex(0));
        let running = tokio::spawn(async move { applying.run(committable, &next_index).await });
        for index in 0..5_000 {
            let record = LogRecord { position: Position::new(1, index), payload: Bytes::new() };
            log.append(vec![record], Box::new(|_| ())).unwrap();
            commit.send_modify(|committable| committable.to = Some(Position::new(1, index)));
            if index == 9 {
                tokio::task::yield_now().await; // The machine gets these entries, but doesn't apply them yet.
            }
        }
        machine.allowed.add_permits(2);
        assert_eq!((taken.recv().await, taken.recv().await), (Some((0, 9)), Some((10, 1_033))));
        assert_eq!(next.wait_for(|next| next.0 > 1_033).await.map(|next| next.0).ok(), Some(1_034));
        // Now the log is purged up to an image. The machine still applies the entries that it got before.
        log.purge_through(Position::new(1, 4_000)).unwrap();
        commit.send_modify(|committable| committable.image = Some(Position::new(1, 4_000)));
        machine.allowed.add_permits(3);
        assert_eq!(taken.recv().await, Some((1_034, 2_057)));
        assert_eq!((taken.recv().await, taken.recv().await), (Some((4_000, 4_000)), Some((4_001, 4_999))));
        drop(commit);
        running.await.unwrap().unwrap();
    }
}
