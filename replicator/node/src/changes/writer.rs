//! Persists audit records in the data directory, and removes erased user data from them.
//!
//! Records are queued, so that concurrent calls share an fsync, and a full disk only delays the write. Each flush first
//! applies the state machine's latest erasure. This works however the node learned of the erasure: from the log, from a
//! peer's image, or by replay after a crash.

use std::{collections::BTreeMap, mem, sync::Mutex};

use replicator_machine::Erasure;
use replicator_storage::{ChangeList, KeptChanges, NodeDir, RecordedChange, StorageError};
use replicator_types::LogIndex;

use super::lock;

/// Maximum number of queued records while the disk fails. Beyond that, the oldest records are dropped.
const QUEUED_MAX: usize = 10_000;

pub(super) struct RecordWriter {
    dir: NodeDir,
    /// The latest version of each unwritten record, by record number.
    queue: Mutex<BTreeMap<u64, (ChangeList, RecordedChange)>>,
    /// The last erasure applied to the files. This lock also serialises flushes.
    erased: Mutex<Erasure>,
}

impl RecordWriter {
    pub(super) fn new(dir: NodeDir) -> Self {
        Self { dir, queue: Mutex::default(), erased: Mutex::default() }
    }

    pub(super) fn enqueue(&self, list: ChangeList, record: &RecordedChange) {
        let mut queue = lock(&self.queue);
        queue.insert(record.number, (list, record.clone()));
        while queue.len() > QUEUED_MAX {
            queue.pop_first();
        }
    }

    /// Returns true if no flush is running or needed, given that the latest erasure is at index `erasure`.
    pub(super) fn is_idle(&self, erasure: LogIndex) -> bool {
        self.erased.try_lock().is_ok_and(|erased| erased.index >= erasure) && lock(&self.queue).is_empty()
    }

    /// Applies `erasure` to the files, and writes all queued records. The next flush retries anything that fails.
    pub(super) fn flush(&self, mut erasure: Erasure) -> Result<(), StorageError> {
        let (mut erased, mut result) = (lock(&self.erased), Ok(()));
        if erasure.index > erased.index {
            result = self.dir.erase_changes(erasure.index, erasure.time_us).inspect(|()| *erased = erasure);
        } else {
            erasure = *erased;
        }
        let mut queued = mem::take(&mut *lock(&self.queue));
        queued.values_mut().for_each(|(_, record)| record.erase_before(erasure.index, erasure.time_us));
        for list in ChangeList::ALL {
            let records = records_of(list, &queued);
            if !records.is_empty()
                && let Err(error) = self.dir.record_changes(list, &records)
            {
                result = Err(error);
                for record in records {
                    lock(&self.queue).entry(record.number).or_insert((list, record));
                }
            }
        }
        result
    }

    /// Returns `list` as a successful flush would leave it: with the queued records, and with `erasure` applied.
    pub(super) fn read(&self, list: ChangeList, erasure: Erasure) -> Result<KeptChanges, StorageError> {
        let _no_flush = lock(&self.erased);
        let (written, queued) = (self.dir.changes(list)?, records_of(list, &lock(&self.queue)));
        let mut kept = KeptChanges::of(written.records.into_iter().chain(queued), written.is_cut);
        kept.records.iter_mut().for_each(|record| record.erase_before(erasure.index, erasure.time_us));
        Ok(kept)
    }
}

fn records_of(list: ChangeList, queue: &BTreeMap<u64, (ChangeList, RecordedChange)>) -> Vec<RecordedChange> {
    queue.values().filter(|(of, _)| *of == list).map(|(_, record)| record.clone()).collect()
}
