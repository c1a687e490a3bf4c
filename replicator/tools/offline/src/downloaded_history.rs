//! A history whose entries are in a temporary file, so that a long log takes no memory.

use std::{collections::BTreeMap, fs::File, io::Read, os::unix::fs::FileExt as _, sync::Arc};

use bytes::{Buf as _, BufMut as _, Bytes};
use replicator_machine::ModuleSource;
use replicator_types::{LogIndex, Position};

use crate::{History, HistoryEntry, InMemoryHistory, Modules, OfflineError, RecordedDigest};

/// Sentinel length for a replication-internal entry, which has no payload for the state machine.
const NO_ENTRY: u32 = u32::MAX;

/// Committed entries downloaded from a node, starting after an image or at the beginning of the log.
pub struct DownloadedHistory {
    /// The image that precedes the entries, if any.
    start: InMemoryHistory,
    /// The entries, each as `{u64 epoch; u32 len; len bytes}`.
    file: File,
    batches: Vec<Batch>,
    last: Option<Position>,
    modules: Arc<dyn ModuleSource>,
    digests: BTreeMap<LogIndex, Vec<RecordedDigest>>,
}

/// Entries that were appended together, and are read together.
struct Batch {
    first: LogIndex,
    offset: u64,
    bytes: usize,
}

impl DownloadedHistory {
    /// Creates a history that continues after the image in `start`. `start` must have no entries.
    ///
    /// # Errors
    /// If the temporary file can't be created.
    pub fn after(start: InMemoryHistory) -> Result<Self, OfflineError> {
        let file = tempfile::tempfile().map_err(OfflineError::Scratch)?;
        Ok(Self {
            file,
            batches: Vec::new(),
            last: start.purged(),
            modules: start.modules(),
            digests: BTreeMap::new(),
            start,
        })
    }

    /// Appends `entries` to the temporary file as one batch.
    ///
    /// # Errors
    /// [`OfflineError::Missing`] if `entries` leave a gap, and [`OfflineError::Scratch`] if the file can't be written.
    pub fn append(&mut self, entries: &[HistoryEntry]) -> Result<(), OfflineError> {
        let (first, mut encoded) = (LogIndex::after(self.last), Vec::new());
        for (index, HistoryEntry { position, entry }) in (first.0..).map(LogIndex).zip(entries) {
            if position.index != index {
                return Err(OfflineError::Missing(index));
            }
            encoded.put_u64_le(position.epoch.0);
            encoded.put_u32_le(entry.as_ref().map_or(NO_ENTRY, |entry| entry.len() as u32));
            encoded.put_slice(entry.as_deref().unwrap_or_default());
        }
        let Some(last) = entries.last() else { return Ok(()) };
        let offset = self.batches.last().map_or(0, |batch| batch.offset + batch.bytes as u64);
        self.file.write_all_at(&encoded, offset).map_err(OfflineError::Scratch)?;
        self.batches.push(Batch { first, offset, bytes: encoded.len() });
        self.last = Some(last.position);
        Ok(())
    }

    /// Adds a digest that every replay must reproduce.
    pub fn add_digest(&mut self, recorded: RecordedDigest) {
        self.digests.entry(recorded.index).or_insert_with(|| Vec::with_capacity(1)).push(recorded);
    }

    /// Adds a wasm module that a log entry refers to.
    pub fn add_module(&mut self, module: Bytes) {
        let mut modules = Modules::with_fallback(self.modules());
        modules.add(module);
        self.modules = Arc::new(modules);
    }
}

impl History for DownloadedHistory {
    fn images(&self) -> Vec<Position> {
        self.start.images()
    }

    fn image(&self, at: Position) -> Result<Box<dyn Read + '_>, OfflineError> {
        self.start.image(at)
    }

    fn purged(&self) -> Option<Position> {
        self.start.purged()
    }

    fn last(&self) -> Option<Position> {
        self.last
    }

    fn committed(&self) -> Option<LogIndex> {
        self.last.map(|last| last.index)
    }

    /// Reads no further than the end of the batch that contains `from`.
    fn entries(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<HistoryEntry>, OfflineError> {
        let begun = &self.batches[..self.batches.partition_point(|batch| batch.first <= from)];
        let Some(batch) = begun.last() else { return Ok(Vec::new()) };
        let mut encoded = vec![0; batch.bytes];
        self.file.read_exact_at(&mut encoded, batch.offset).map_err(OfflineError::Scratch)?;
        let (mut encoded, mut entries, mut bytes) = (Bytes::from(encoded), Vec::new(), 0);
        for index in batch.first.0..to.0 {
            if encoded.is_empty() || bytes >= bytes_max && !entries.is_empty() {
                break;
            }
            let (epoch, length) = (encoded.get_u64_le(), encoded.get_u32_le());
            let entry = (length != NO_ENTRY).then(|| encoded.split_to(length as usize));
            if index >= from.0 {
                bytes += entry.as_ref().map_or(0, Bytes::len);
                entries.push(HistoryEntry { position: Position::new(epoch, index), entry });
            }
        }
        Ok(entries)
    }

    fn modules(&self) -> Arc<dyn ModuleSource> {
        Arc::clone(&self.modules)
    }

    fn recorded_digests(&self, index: LogIndex) -> &[RecordedDigest] {
        self.digests.get(&index).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_back_from_any_index() {
        let entry = |index: u64| HistoryEntry {
            position: Position::new(index / 2, index),
            entry: (index != 3).then(|| vec![index as u8; index as usize].into()),
        };
        let all: Vec<_> = (0..7).map(entry).collect();
        let mut history = DownloadedHistory::after(InMemoryHistory::default()).unwrap();
        [&all[..2], &[], &all[2..]].into_iter().for_each(|batch| history.append(batch).unwrap());
        let read = |from, to, bytes_max| history.entries(LogIndex(from), LogIndex(to), bytes_max).unwrap();
        assert_eq!(read(0, 9, 99), all[..2]);
        assert_eq!(read(3, 6, 99), all[3..6]);
        assert_eq!(read(4, 9, 0), all[4..5]);
        assert_eq!(read(7, 9, 99), []);
        assert!(matches!(history.append(&[entry(8)]), Err(OfflineError::Missing(LogIndex(7)))));
    }
}
