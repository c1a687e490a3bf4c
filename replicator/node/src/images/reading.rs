//! Streams applied log entries to an operator's tool, with low priority.
//!
//! After each read, the stream pauses for nine times the read's duration, so it uses at most about a tenth of one core
//! and of the disk's time. The rate limit for image transfers applies too.

use std::{sync::Arc, time::Instant};

use replicator_replication::{CommittedEntry, UnreadableEntry};
use replicator_storage::{DiskLog, Log as _, StorageError};
use replicator_types::LogIndex;
use tokio::runtime::Handle;

use super::{NodeImages, TransferPace, keeping_log::reserve_for_tool};
use crate::replica::RunningReplica;

/// The approximate size of one message with log entries.
const BATCH_BYTES: usize = 256 << 10;
/// The pause after a read, as a multiple of the read's duration.
const REST: u32 = 9;

/// Why log entries can't be sent.
#[derive(Debug, thiserror::Error)]
pub enum ReadLogError {
    /// This node isn't a running member, has applied nothing, or lacks the requested entry.
    #[error("{0}")]
    NotReady(String),
    /// The requested entries were purged.
    #[error("the log begins after entry {through}; begin with an image, and the entries after it")]
    Purged {
        /// The last purged index.
        through: LogIndex,
    },
    /// The log can't be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Entry(#[from] UnreadableEntry),
}

/// A throttled reader that streams a range of log entries to an operator's tool.
pub struct LogReading {
    log: Arc<DiskLog>,
    running: Arc<RunningReplica>,
    next: LogIndex,
    /// The index of the last entry that will be sent.
    pub until: LogIndex,
    /// Whether the empty batch at the end was sent.
    ended: bool,
    /// True if each read renews the log reservation that all operators' tools share, which delays purging.
    reserves: bool,
    pace: TransferPace,
    rested_at: Instant,
    runtime: Handle,
}

impl NodeImages {
    /// Starts reading the log from `from` through the currently applied index. With `from == u64::MAX`, a tool releases
    /// its log reservation.
    pub(crate) fn read_log(&self, running: Arc<RunningReplica>, from: LogIndex) -> Result<LogReading, ReadLogError> {
        if from == LogIndex(u64::MAX) {
            reserve_for_tool(&running, from);
        }
        let applied = self.applier.state.borrow().index();
        let until = applied.ok_or_else(|| ReadLogError::NotReady("this node has applied nothing yet".into()))?;
        let reading = LogReading {
            log: self.log.clone(),
            running,
            next: from,
            until,
            ended: false,
            reserves: true,
            pace: TransferPace::new(&self.config),
            rested_at: Instant::now(),
            runtime: self.runtime.clone(),
        };
        reading.check_purged()?;
        Ok(reading)
    }
}

impl LogReading {
    /// Stops this reader from renewing the log reservation that tools share. For a reader that has its own reservation.
    #[must_use]
    pub fn without_reservation(self) -> Self {
        Self { reserves: false, ..self }
    }

    fn check_purged(&self) -> Result<(), ReadLogError> {
        match self.log.ends().purged {
            Some(purged) if purged.index >= self.next => Err(ReadLogError::Purged { through: purged.index }),
            _ => Ok(()),
        }
    }

    /// Returns the next entries, as soon as the rate limit allows. At the end, returns one empty batch, and then
    /// `None`.
    ///
    /// # Errors
    /// If entries can't be read, or were purged in the meantime.
    pub async fn next(&mut self) -> Result<Option<Vec<CommittedEntry>>, ReadLogError> {
        if self.next > self.until {
            return Ok((!std::mem::replace(&mut self.ended, true)).then(Vec::new));
        }
        self.pace.wait().await;
        tokio::time::sleep_until(self.rested_at.into()).await;
        if self.reserves {
            reserve_for_tool(&self.running, LogIndex(self.next.0.saturating_sub(1)));
        }
        let (log, from, to) = (self.log.clone(), self.next, self.until.next());
        let read = self.runtime.spawn_blocking(move || {
            let began = Instant::now();
            (log.read(from, to, BATCH_BYTES), began.elapsed())
        });
        let (records, took) = read.await.expect("reading a log doesn't panic");
        let records = records?;
        self.rested_at = Instant::now() + took * REST;
        if records.first().is_none_or(|first| first.position.index != self.next) {
            self.check_purged()?;
            let what = format!("entry {} is missing in the log", self.next);
            return Err(ReadLogError::NotReady(what));
        }
        self.pace.sent(records.iter().map(|record| record.payload.len()).sum());
        self.next = records.last().map_or(self.next, |last| last.position.index.next());
        let entries = records.into_iter().map(|record| self.running.strategy.decode_committed(record));
        Ok(Some(entries.collect::<Result<_, _>>()?))
    }
}
