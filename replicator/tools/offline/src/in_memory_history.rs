//! A history in memory: optionally an image, and the entries after it.

use std::{io::Read, sync::Arc};

use bytes::Bytes;
use replicator_machine::ModuleSource;
use replicator_storage::{SavedSnapshot, StorageError};
use replicator_types::{LogIndex, Position};

use crate::{History, HistoryEntry, Modules, OfflineError};

/// An in-memory history of committed entries. The default value has no image, so its entries must start at index 0.
#[derive(Default)]
pub struct InMemoryHistory {
    image: Option<(Position, ImageBytes)>,
    entries: Vec<HistoryEntry>,
    modules: Arc<Modules>,
}

enum ImageBytes {
    Saved(Box<SavedSnapshot>),
    Pieces(Vec<Bytes>),
}

impl InMemoryHistory {
    /// Creates a history without entries from a saved snapshot, after verifying the whole file.
    ///
    /// # Errors
    /// [`StorageError::DamagedSave`] if the file is corrupt.
    pub fn from_saved_snapshot(snapshot: SavedSnapshot) -> Result<Self, StorageError> {
        snapshot.verify()?;
        let mut modules = Modules::default();
        for module in snapshot.modules()? {
            modules.add(module);
        }
        let image = (snapshot.head().manifest.position(), ImageBytes::Saved(Box::new(snapshot)));
        Ok(Self { image: Some(image), entries: Vec::new(), modules: Arc::new(modules) })
    }

    /// Creates a history without entries from the chunks of an image taken at `position`.
    pub(crate) fn of_image(position: Position, pieces: Vec<Bytes>) -> Self {
        Self { image: Some((position, ImageBytes::Pieces(pieces))), ..Self::default() }
    }

    /// Sets the entries that follow the image, and adds the modules that they refer to.
    ///
    /// # Errors
    /// [`OfflineError::Missing`] if there is a gap between the entries.
    pub fn followed_by(self, entries: Vec<HistoryEntry>, modules: Vec<Bytes>) -> Result<Self, OfflineError> {
        let mut expected = (LogIndex::after(self.purged()).0..).map(LogIndex).zip(&entries);
        if let Some((missing, _)) = expected.find(|(expected, logged)| logged.position.index != *expected) {
            return Err(OfflineError::Missing(missing));
        }
        let mut more = Modules::with_fallback(self.modules);
        for module in modules {
            more.add(module);
        }
        Ok(Self { image: self.image, entries, modules: Arc::new(more) })
    }
}

impl History for InMemoryHistory {
    fn images(&self) -> Vec<Position> {
        self.purged().into_iter().collect()
    }

    fn image(&self, at: Position) -> Result<Box<dyn Read + '_>, OfflineError> {
        match self.image.as_ref().filter(|(position, _)| *position == at) {
            None => Err(OfflineError::Empty),
            Some((_, ImageBytes::Saved(snapshot))) => Ok(Box::new(snapshot.image()?)),
            Some((_, ImageBytes::Pieces(pieces))) => {
                let nothing = Box::new(std::io::empty()) as Box<dyn Read>;
                Ok(pieces.iter().fold(nothing, |before, piece| Box::new(before.chain(&piece[..]))))
            }
        }
    }

    fn purged(&self) -> Option<Position> {
        self.image.as_ref().map(|(position, _)| *position)
    }

    fn last(&self) -> Option<Position> {
        self.entries.last().map(|last| last.position).or_else(|| self.purged())
    }

    fn committed(&self) -> Option<LogIndex> {
        self.last().map(|last| last.index)
    }

    fn entries(&self, from: LogIndex, to: LogIndex, bytes_max: usize) -> Result<Vec<HistoryEntry>, OfflineError> {
        let place = |index| self.entries.partition_point(|logged| logged.position.index < index);
        let (mut bytes, mut given) = (0, Vec::new());
        for logged in &self.entries[place(from)..place(to).max(place(from))] {
            if bytes >= bytes_max && !given.is_empty() {
                break;
            }
            bytes += logged.entry.as_ref().map_or(0, Bytes::len);
            given.push(logged.clone());
        }
        Ok(given)
    }

    fn modules(&self) -> Arc<dyn ModuleSource> {
        Arc::clone(&self.modules) as Arc<dyn ModuleSource>
    }
}
