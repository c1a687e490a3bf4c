//! What a node knows of the continuous backup, which `replicator backup follow` makes outside of the cluster.
//!
//! The command reports to every replica each second. The node remembers until when the store is complete, also on disk,
//! so that monitoring notices a dead command. And it keeps the log that isn't stored yet, for a minute after the last
//! report and within `reserved_log_bytes`. So a store that is away never fills the node's disk.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use replicator_replication::majority::ReservedLog;
use replicator_storage::{NodeDir, StorageError};
use replicator_types::{DiskId, LogIndex};

use super::NodeImages;

/// How far the note on disk may lag behind the reports.
const NOTE_PERIOD_US: u64 = 60_000_000;

/// Id of the reservation that keeps the whole log after a restart, until `backup follow` reports how much it needs.
const EXPECTED_READER: DiskId = DiskId(0);

pub(super) struct ContinuousBackup {
    /// The log that each command still needs. These reservations can't displace those of peers and other tools.
    pub(super) reserved: ReservedLog,
    times: Mutex<BackupTimes>,
    /// Locked while the note is written.
    writing: tokio::sync::Mutex<()>,
}

struct BackupTimes {
    /// See [`NodeImages::backup_complete_us`].
    complete_us: Option<i64>,
    /// The value of `complete_us` that was last passed to the disk.
    noted_us: Option<i64>,
}

impl ContinuousBackup {
    pub(super) fn open(dir: &NodeDir) -> Self {
        let noted_us = dir.continuous_backup_us();
        let times = Mutex::new(BackupTimes { complete_us: noted_us, noted_us });
        let reserved = ReservedLog::default();
        if noted_us.is_some() {
            reserved.renew(EXPECTED_READER, LogIndex(0), Instant::now());
        }
        Self { reserved, times, writing: tokio::sync::Mutex::default() }
    }

    fn times(&self) -> MutexGuard<'_, BackupTimes> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeImages {
    /// Returns the time before which all acknowledged writes are in the store, in microseconds since 1970. 0 if the
    /// backup has never been complete, and None if there is no continuous backup.
    pub fn backup_complete_us(&self) -> Option<i64> {
        self.backup.times().complete_us
    }

    /// Records that the command `reader` needs the log after `stored`, and that its store was complete `age` ago.
    pub fn record_backup_report(self: &Arc<Self>, reader: u64, stored: LogIndex, age: Option<Duration>) {
        self.backup.reserved.cancel(EXPECTED_READER);
        self.backup.reserved.renew(DiskId(reader), stored, Instant::now());
        let now_us = self.environment.clock.now_us();
        let reported_us = age.map_or(0, |age| now_us.saturating_sub(age.as_micros().try_into().unwrap_or(i64::MAX)));
        let mut times = self.backup.times();
        // A second command may be further behind. A time in the future is from before the clock was set back.
        let complete_us = times.complete_us.filter(|known_us| *known_us <= now_us).unwrap_or(0).max(reported_us);
        times.complete_us = Some(complete_us);
        if times.noted_us.is_none_or(|noted_us| noted_us.abs_diff(complete_us) >= NOTE_PERIOD_US) {
            times.noted_us = times.complete_us;
            let images = self.clone();
            self.runtime.spawn(async move {
                if let Err(error) = images.write_backup_note().await {
                    tracing::warn!(%error, "can't note the age of the continuous backup");
                }
            });
        }
    }

    /// Stops reporting the age of the continuous backup, until a command reports again. Durable on return.
    ///
    /// # Errors
    /// If the note can't be written.
    pub async fn forget_backup(&self) -> Result<(), StorageError> {
        *self.backup.times() = BackupTimes { complete_us: None, noted_us: None };
        self.backup.reserved.clear();
        self.write_backup_note().await
    }

    async fn write_backup_note(&self) -> Result<(), StorageError> {
        let _writing = self.backup.writing.lock().await;
        let (dir, complete_us) = (self.folder.dir.clone(), self.backup_complete_us());
        let written = self.runtime.spawn_blocking(move || dir.set_continuous_backup_us(complete_us));
        written.await.unwrap_or(Ok(())) // Fails only when the node ends.
    }
}
