//! Handles the reports of `replicator backup follow`, which runs a continuous backup from outside the cluster.
//!
//! The command reports to every replica each second. The node persists a [record](crate::backup_stores) of each backup
//! store. It also retains the log that isn't backed up yet, but only for a minute after the last report and within
//! `reserved_log_bytes`, so an unreachable store never fills the node's disk.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use replicator_replication::majority::ReservedLog;
use replicator_storage::{NodeDir, StorageError};
use replicator_types::{DiskId, LogIndex, codec};

use super::NodeImages;
use crate::backup_stores::{BackupStores, StoreRecord, TooManyStores, Verifications};

/// Delay for persisting a backup's routine progress. Other changes of a store's record are persisted immediately.
const NOTE_DELAY: Duration = Duration::from_secs(10);

/// Id of the reservation that keeps the whole log after a restart, until `backup follow` reports how much it needs.
const EXPECTED_READER: DiskId = DiskId(0);

pub(super) struct ContinuousBackup {
    /// The log reservation of each `backup follow` process. Separate from the reservations of peers and other tools, so
    /// that it can't displace them.
    pub(super) reserved: ReservedLog,
    stores: Mutex<BackupStores>,
    /// True if a task will persist `stores` within [`NOTE_DELAY`].
    is_note_scheduled: AtomicBool,
    /// Serializes the writes of `stores` to disk.
    writing: tokio::sync::Mutex<()>,
}

impl ContinuousBackup {
    pub(super) fn open(dir: &NodeDir) -> Self {
        let (stores, reserved) = (BackupStores::read(dir), ReservedLog::default());
        if stores.expected().next().is_some() {
            reserved.renew(EXPECTED_READER, LogIndex(0), Instant::now());
        }
        Self { reserved, stores: stores.into(), is_note_scheduled: false.into(), writing: ().into() }
    }

    fn stores(&self) -> MutexGuard<'_, BackupStores> {
        self.stores.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeImages {
    /// Returns this replica's records of the stores of continuous backups.
    pub fn backup_stores(&self) -> BackupStores {
        self.backup.stores().clone()
    }

    /// Records a report of the backup process `reader`: it needs the log after `stored`, and its store was up to date
    /// `age` ago. `relayed` has the store's verification times.
    ///
    /// # Errors
    /// If the store is new, and the limit on recorded stores is reached.
    pub fn record_backup_report(
        self: &Arc<Self>,
        reader: u64,
        stored: LogIndex,
        record: StoreRecord,
        age: Option<Duration>,
        relayed: &Verifications,
    ) -> Result<(), TooManyStores> {
        self.backup.reserved.cancel(EXPECTED_READER);
        self.backup.reserved.renew(DiskId(reader), stored, Instant::now());
        let (mut stores, name) = (self.backup.stores(), record.name.clone());
        let news = |stores: &BackupStores| {
            stores.get(&name).map(|it| (it.record.terms.revision, it.record.faults.len(), it.complete_us.is_some()))
        };
        let before = news(&stores);
        let now_us = self.environment.clock.now_us();
        stores.report(reader, record, age, now_us)?;
        stores.relay_verification(&name, relayed, now_us);
        let is_urgent = news(&stores) != before;
        if is_urgent || !self.backup.is_note_scheduled.swap(true, Ordering::Relaxed) {
            let images = Arc::downgrade(self);
            self.runtime.spawn(async move {
                tokio::time::sleep(if is_urgent { Duration::ZERO } else { NOTE_DELAY }).await;
                let Some(images) = images.upgrade() else { return };
                images.backup.is_note_scheduled.fetch_and(is_urgent, Ordering::Relaxed);
                if let Err(error) = images.write_backup_note().await {
                    tracing::warn!(%error, "can't note the state of the continuous backup");
                }
            });
        }
        Ok(())
    }

    /// Applies an operator's `change` to the records of the backup stores. Durable on return.
    ///
    /// # Errors
    /// If the records can't be persisted.
    pub async fn change_backup_stores(&self, change: impl FnOnce(&mut BackupStores)) -> Result<(), StorageError> {
        change(&mut self.backup.stores());
        if self.backup.stores().expected().next().is_none() {
            self.backup.reserved.clear();
        }
        self.write_backup_note().await
    }

    async fn write_backup_note(&self) -> Result<(), StorageError> {
        let _writing = self.backup.writing.lock().await;
        let (dir, stores) = (self.folder.dir.clone(), self.backup_stores());
        let written = self.runtime.spawn_blocking(move || {
            dir.set_backup_stores(codec::encode(&stores))?;
            dir.set_backup_verifications(codec::encode(&stores.verifications()))
        });
        written.await.unwrap_or(Ok(())) // Fails only when the node ends.
    }
}
