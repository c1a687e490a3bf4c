//! A log in memory, on a disk that needs time for each flush. A crash loses what wasn't flushed, or a part of it.

use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use replicator_storage::{Log, LogCapacity, LogEnds, LogRecord, OnDurable, StorageError};
use replicator_types::{DiskId, LogIndex, Position};

use crate::{bugs::is_planted, disk::DiskSpeed, events, history};

/// The content of a log.
#[derive(Debug, Clone, Default)]
struct Content {
    purged: Option<Position>,
    records: VecDeque<LogRecord>,
}

/// A change of a log's content.
#[derive(Debug, Clone)]
enum Change {
    Append(LogRecord),
    TruncateAfter(Option<Position>),
    PurgeThrough(Position),
}

impl Content {
    fn last(&self) -> Option<Position> {
        self.records.back().map(|record| record.position).or(self.purged)
    }

    fn record(&self, index: LogIndex) -> Option<&LogRecord> {
        let first = self.records.front()?.position.index.0;
        self.records.get(usize::try_from(index.0.checked_sub(first)?).ok()?)
    }

    fn holds(&self, position: Position) -> bool {
        self.purged == Some(position) || self.record(position.index).is_some_and(|record| record.position == position)
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Append(record) => self.records.push_back(record),
            Change::TruncateAfter(last) => {
                while self
                    .records
                    .back()
                    .is_some_and(|record| Some(record.position.index) > last.map(|last| last.index))
                {
                    self.records.pop_back();
                }
            }
            Change::PurgeThrough(through) => {
                while self.records.front().is_some_and(|record| record.position.index <= through.index) {
                    self.records.pop_front();
                }
                self.purged = Some(through);
            }
        }
    }
}

#[derive(Default)]
struct State {
    /// What the node has written.
    written: Content,
    /// What the disk holds after a crash, apart from `unflushed`.
    stored: Content,
    /// The changes that lead from `stored` to `written`.
    unflushed: VecDeque<Change>,
    durable: Option<Position>,
    /// While a flush is in progress, up to where the log is durable after it.
    flushing: Option<Option<Position>>,
    /// The callbacks for the next flush.
    callbacks: Vec<OnDurable>,
}

struct Shared {
    host: usize,
    disk: DiskId,
    speed: Arc<DiskSpeed>,
    /// Whether this is the application's log, whose entries the [`history`] knows.
    is_application: bool,
    state: Mutex<State>,
}

/// A log that survives crashes of its node.
#[derive(Clone)]
pub(crate) struct SimulatedLog(Arc<Shared>);

impl SimulatedLog {
    pub(crate) fn new(host: usize, disk: DiskId, speed: Arc<DiskSpeed>, is_application: bool) -> Self {
        Self(Arc::new(Shared { host, disk, speed, is_application, state: Mutex::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the node's access to the log. What was flushed remains, and perhaps some changes after that.
    pub(crate) fn crash(&self) {
        let mut state = self.state();
        let kept = if events::one_in(2) { 0 } else { events::random(0..=state.unflushed.len() as u64) };
        self.store(&mut state, usize::try_from(kept).unwrap_or(0));
        let State { mut stored, .. } = mem::take(&mut *state);
        if is_planted("old-copy") && events::one_in(3) {
            let kept = stored.records.len() - stored.records.len().min(10);
            stored.records.truncate(kept);
        }
        *state = State { written: stored.clone(), durable: stored.last(), stored, ..State::default() };
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().written.last().is_none()
    }

    /// Starts a flush if somebody waits for one.
    fn flush_next(&self, state: &mut State) {
        if state.flushing.is_some() || state.callbacks.is_empty() {
            return;
        }
        state.flushing = Some(state.written.last());
        let (count, callbacks) = (state.unflushed.len(), mem::take(&mut state.callbacks));
        let log = self.clone();
        let flushed = move || {
            log.on_flushed(count);
            callbacks.into_iter().for_each(|done| done(Ok(())));
        };
        if is_planted("skipped-flush") {
            return events::after(Duration::from_micros(100), self.0.host, flushed);
        }
        self.0.speed.clone().flush(self.0.host, Box::new(flushed));
    }

    /// Makes the oldest `count` changes durable.
    fn store(&self, state: &mut State, count: usize) {
        for change in state.unflushed.drain(..count) {
            if let Change::Append(record) = &change
                && self.0.is_application
            {
                history::on_stored(self.0.disk, record.position);
            }
            state.stored.apply(change);
        }
    }

    fn on_flushed(&self, count: usize) {
        let mut state = self.state();
        state.durable = state.flushing.take().unwrap_or_default();
        if !is_planted("skipped-flush") {
            self.store(&mut state, count);
        }
        self.flush_next(&mut state);
    }
}

impl State {
    fn change(&mut self, change: Change) {
        self.written.apply(change.clone());
        self.unflushed.push_back(change);
    }

    /// Removes all records after `last`. They no longer count as durable.
    fn truncate(&mut self, last: Option<Position>) {
        self.change(Change::TruncateAfter(last));
        for position in self.flushing.iter_mut().chain([&mut self.durable]) {
            if position.map(|position| position.index) > last.map(|last| last.index) {
                *position = last;
            }
        }
    }
}

fn refused(last: Option<Position>, what: String) -> StorageError {
    StorageError::NotContiguous { last, what }
}

impl Log for SimulatedLog {
    fn ends(&self) -> LogEnds {
        let state = self.state();
        LogEnds { purged: state.written.purged, last: state.written.last(), durable: state.durable }
    }

    fn capacity(&self) -> LogCapacity {
        let is_full = self.0.speed.is_full();
        LogCapacity { open: !is_full, stalled: is_full, ..LogCapacity::default() }
    }

    fn flush_time(&self) -> Duration {
        self.0.speed.typical_flush_time()
    }

    fn append(&self, records: Vec<LogRecord>, done: OnDurable) -> Result<(), StorageError> {
        let mut state = self.state();
        let mut last = state.written.last();
        for LogRecord { position, .. } in &records {
            if position.index != LogIndex::after(last) || last.is_some_and(|last| position.epoch < last.epoch) {
                return Err(refused(last, format!("can't append {position}")));
            }
            last = Some(*position);
        }
        records.into_iter().for_each(|record| state.change(Change::Append(record)));
        state.callbacks.push(done);
        self.flush_next(&mut state);
        Ok(())
    }

    fn read(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        let state = self.state();
        let first = state.written.records.front().map_or(from, |record| record.position.index.max(from));
        let mut bytes = 0;
        let records = (first.0..to.0).map_while(|index| state.written.record(LogIndex(index)));
        let records = records.enumerate().take_while(|(at, record)| {
            bytes += record.payload.len();
            *at == 0 || bytes <= bytes_max
        });
        Ok(records.map(|(_, record)| record.clone()).collect())
    }

    fn truncate_after(&self, last: Option<Position>) -> Result<(), StorageError> {
        let mut state = self.state();
        let last = last.or(state.written.purged);
        if last.is_some_and(|last| !state.written.holds(last)) {
            return Err(refused(state.written.last(), format!("can't truncate after {last:?}")));
        }
        if self.0.is_application {
            let removed = state.written.records.iter().rev();
            let removed = removed.take_while(|record| Some(record.position.index) > last.map(|last| last.index));
            removed.for_each(|record| history::check_truncation(self.0.disk, record.position));
        }
        state.truncate(last);
        Ok(())
    }

    fn purge_through(&self, through: Position) -> Result<(), StorageError> {
        let mut state = self.state();
        if let Some(purged) = state.written.purged {
            if through.index < purged.index || through == purged {
                return Ok(());
            }
            if through.index == purged.index || through.epoch < purged.epoch {
                return Err(refused(state.written.last(), format!("can't purge through {through} after {purged}")));
            }
        }
        if !state.written.holds(through) && state.written.last() != state.written.purged {
            let purged = state.written.purged;
            state.truncate(purged); // The log diverges from the image of this position, or is too short.
        }
        state.change(Change::PurgeThrough(through));
        Ok(())
    }
}
