//! Reads a stopped node's data directory as a [`History`], which can be replayed.

use std::{
    io::Read,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use replicator_machine::ModuleSource;
use replicator_storage::{ImageManifest, LogRecord, Meta, ReadLog, StoppedLog, StoppedNode, StorageError};
use replicator_types::{LogIndex, ModuleHash, Position, codec::CodecError};

use crate::{History, HistoryEntry, OfflineError};

/// Extracts the state machine's entry from a log record. Returns `None` for replication-internal records.
pub type Framing = fn(&LogRecord) -> Result<Option<Bytes>, CodecError>;

/// Read-only view of a stopped node's data directory.
pub struct Folder {
    log: StoppedLog,
    framing: Framing,
    images: Vec<ImageManifest>,
    committed: Option<LogIndex>,
    /// The last entry of the log or of the newest image, whichever is later.
    last: Option<Position>,
    modules: Arc<FolderModules>,
    notes: Vec<String>,
}

impl Folder {
    /// Creates a history from an opened data directory and its log. `framing` decodes the log records. `committed` is
    /// the known commit index. It is raised to the newest image's index, because images contain only committed entries.
    ///
    /// # Errors
    /// If the images can't be listed.
    pub fn new(
        node: StoppedNode,
        log: StoppedLog,
        framing: Framing,
        committed: Option<LogIndex>,
    ) -> Result<Self, OfflineError> {
        let (mut images, mut notes) = (Vec::new(), Vec::new());
        for entry in node.images()? {
            match entry.manifest {
                Ok(manifest) => images.push(manifest),
                Err(error) => notes.push(format!("the image at {} can't be used: {error}", entry.position)),
            }
        }
        if let Some(tail) = log.torn_tail() {
            notes.push(format!(
                "the log has a torn tail of {} bytes in {}, which was never acknowledged; it is left out",
                tail.bytes,
                tail.file.display()
            ));
        }
        let mut last = log.ends().last;
        if let Some(newest) = images.last().map(ImageManifest::position)
            && !holds(&log, newest)?
        {
            last = Some(newest); // The image came from a peer and replaces the log.
        }
        let committed = committed.max(images.iter().map(|image| image.position().index).max());
        let modules = Arc::new(FolderModules { node, failed: Mutex::default() });
        Ok(Self { log, framing, images, committed, last, modules, notes })
    }

    /// Problems that don't prevent a replay, such as corrupt images.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The identity of the node that owns the data directory.
    #[must_use]
    pub fn meta(&self) -> &Meta {
        self.modules.node.meta()
    }
}

impl History for Folder {
    fn no_module(&self, hash: ModuleHash) -> OfflineError {
        let failed = self.modules.failed.lock().unwrap_or_else(PoisonError::into_inner).take();
        match failed {
            Some(StorageError::Damaged { path, what, .. }) => OfflineError::CorruptModule { path, what },
            Some(error) => error.into(),
            None => OfflineError::NoModule(hash),
        }
    }

    fn images(&self) -> Vec<Position> {
        // An image older than the purge point is unusable, because the entries that follow it are gone.
        let purged = self.log.ends().purged;
        let mut images: Vec<_> = self.images.iter().map(ImageManifest::position).collect();
        images.retain(|image| Some(*image) >= purged);
        images
    }

    fn image(&self, at: Position) -> Result<Box<dyn Read + '_>, OfflineError> {
        let node = &self.modules.node;
        let manifest = self.images.iter().find(|image| image.position() == at);
        let missing = || StorageError::NoImage { path: node.path().to_owned(), position: at };
        Ok(Box::new(node.image(manifest.ok_or_else(missing)?.clone())?))
    }

    fn purged(&self) -> Option<Position> {
        self.log.ends().purged
    }

    fn last(&self) -> Option<Position> {
        self.last
    }

    fn committed(&self) -> Option<LogIndex> {
        self.committed
    }

    fn entries(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<HistoryEntry>, OfflineError> {
        let end = LogIndex::after(self.last);
        let records = self.log.read(from, to.min(end), bytes_max)?;
        let logged = records.into_iter().map(|record| {
            let position = record.position;
            let entry = (self.framing)(&record).map_err(|source| OfflineError::Entry { position, source })?;
            Ok(HistoryEntry { position, entry })
        });
        logged.collect()
    }

    fn modules(&self) -> Arc<dyn ModuleSource> {
        Arc::clone(&self.modules) as Arc<dyn ModuleSource>
    }
}

fn holds(log: &StoppedLog, position: Position) -> Result<bool, StorageError> {
    let found = log.read(position.index, position.index.next(), 0)?;
    Ok(log.ends().purged == Some(position) || found.first().is_some_and(|record| record.position == position))
}

struct FolderModules {
    node: StoppedNode,
    failed: Mutex<Option<StorageError>>,
}

impl ModuleSource for FolderModules {
    fn module(&self, hash: &ModuleHash) -> Option<Bytes> {
        self.node.module(*hash).unwrap_or_else(|error| {
            *self.failed.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
            None
        })
    }
}
