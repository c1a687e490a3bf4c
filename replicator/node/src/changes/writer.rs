//! Writes records to the node's folder, and keeps erased data out of it.
//!
//! Records wait in a queue, so that concurrent calls share an fsync, and so that a full disk only delays them. Each
//! flush first carries out the last erasure that the node has applied. It doesn't matter how the node has learnt of
//! it: from the log, from a peer's image, or again after a crash.

use std::{collections::BTreeMap, mem, sync::Mutex};

use replicator_machine::Erasure;
use replicator_storage::{ChangeList, KeptChanges, NodeDir, RecordedChange, StorageError};
use replicator_types::LogIndex;

use super::lock;

/// How many records wait for a disk that fails. Beyond that, the oldest are only in the node's own log.
const QUEUED_MAX: usize = 10_000;

pub(super) struct RecordWriter {
    dir: NodeDir,
    /// The newest version of each unwritten record, by its number.
    queue: Mutex<BTreeMap<u64, (ChangeList, RecordedChange)>>,
    /// The last erasure that the files reflect. Locked during a flush.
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

    /// Whether a flush has nothing to do, if the last erasure is at this index.
    pub(super) fn is_idle(&self, erasure: LogIndex) -> bool {
        self.erased.try_lock().is_ok_and(|erased| erased.index >= erasure) && lock(&self.queue).is_empty()
    }

    /// Carries out `erasure`, and writes all queued records. What fails is left for the next flush.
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

    /// Reads a list as it will be after a successful flush.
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
