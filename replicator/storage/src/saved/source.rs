//! Produces a saved snapshot from a node's files.

use std::{io::Read as _, path::Path};

use bytes::Bytes;
use replicator_types::{LogIndex, ModuleHash};

use super::{SavedOrigin, SavedSnapshotHead};
use crate::{
    ImageData, ImageManifest, ImagePiece, ImageReader, NodeDir, StoppedNode, StorageError, images, module_store,
};

/// Size of an image's prefix before the payload of its head frame: magic (7), version (1), frame kind (1), and payload
/// length (4).
const IMAGE_START_BYTES: usize = 13;
/// Upper bound for the payload of an image's head frame, which includes the history of modules.
const HISTORY_BYTES_MAX: usize = 9 << 20;

/// Serves the bytes of a saved snapshot at any offset, without writing it to a file. Keeps the image's data file open,
/// so reads succeed even if the node deletes the image.
#[derive(Debug)]
pub struct SavedSnapshotSource {
    /// The encoded head, followed by the modules.
    parts: Vec<Bytes>,
    data: ImageData,
    /// Keeps the directory locked, so that no node starts there while it is read. `None` if a running node reads its
    /// own directory.
    _node: Option<StoppedNode>,
}

impl SavedSnapshotSource {
    /// Combines an open data file with the modules that its image needs.
    #[must_use]
    pub fn new(data: ImageData, modules: Vec<Bytes>, origin: SavedOrigin) -> Self {
        let head = SavedSnapshotHead::new(data.manifest().clone(), &modules, origin).to_bytes().into();
        Self { parts: [head].into_iter().chain(modules).collect(), data, _node: None }
    }

    #[must_use]
    pub fn manifest(&self) -> &ImageManifest {
        self.data.manifest()
    }

    /// Returns the size of the whole saved snapshot.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.len() as u64).sum::<u64>() + self.data.manifest().data_bytes
    }

    /// Reads up to `bytes_max` bytes at `offset`. `bytes_max` must be at least 1. The piece may be shorter, but is
    /// empty only at the end. [`super::SavedSnapshotWriter`] verifies the content; this method doesn't.
    pub fn read_at(&self, offset: u64, bytes_max: usize) -> Result<ImagePiece, StorageError> {
        let mut begins = 0;
        for part in &self.parts {
            let ends = begins + part.len() as u64;
            if (begins..ends).contains(&offset) {
                let from = usize::try_from(offset - begins).expect("it is within a part that is in memory");
                let to = part.len().min(from.saturating_add(bytes_max));
                return Ok(ImagePiece::new(offset, part.slice(from..to)));
            }
            begins = ends;
        }
        let read = self.data.read_at(offset - begins, bytes_max)?;
        Ok(ImagePiece::new(offset, read.bytes))
    }
}

impl NodeDir {
    /// Prepares a saved snapshot from a stopped node's image at `index`, or its newest image. Includes the active
    /// module and, if available, an earlier module for rollbacks. Verifies every byte and changes nothing. The result
    /// keeps the data directory locked. Returns `None` if there is no such image.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if a node is running there, [`StorageError::DamagedImage`] or
    /// [`StorageError::Damaged`] if the image or the module is corrupt, or [`StorageError::NoModule`] if the module is
    /// missing.
    pub fn saved(
        path: impl AsRef<Path>,
        index: Option<LogIndex>,
        program: &str,
        saved_us: i64,
    ) -> Result<Option<SavedSnapshotSource>, StorageError> {
        let node = StoppedNode::open(path.as_ref())?;
        let mut images = node.images()?.into_iter().rev();
        let Some(entry) = images.find(|entry| index.is_none_or(|index| entry.position.index == index)) else {
            return Ok(None);
        };
        let manifest = entry.manifest?;
        let hash = manifest.info.module;
        let mut image = node.image(manifest.clone())?;
        let previous = previous_module(&node, &mut image, hash)?;
        image.read_to_end_checked()?;
        let missing = || StorageError::NoModule { path: node.path().to_owned(), hash };
        let module = node.module(hash)?.ok_or_else(missing)?;
        let data = ImageData::open(&node.path().join(images::FOLDER), manifest)?;
        let mode = node.meta().mode.map(|part| part.to_string()).unwrap_or_default();
        let origin = SavedOrigin { node: node.meta().node.clone(), mode, program: program.to_owned(), saved_us };
        Ok(Some(SavedSnapshotSource {
            _node: Some(node),
            ..SavedSnapshotSource::new(data, [module].into_iter().chain(previous).collect(), origin)
        }))
    }
}

/// Returns the most recently active module, other than `active`, that the node still has intact, so that a restored
/// cluster can roll back to it.
///
/// This crate can't decode an image's head frame, so it searches the frame's bytes for the hashes of the stored
/// modules. The frame lists modules in activation order, so the last match wins. The genesis entry, whose
/// configuration could contain any hash, precedes that list. Only the wasm engine's name, seeds and numbers follow it.
fn previous_module(
    node: &StoppedNode,
    image: &mut ImageReader,
    active: ModuleHash,
) -> Result<Option<Bytes>, StorageError> {
    let mut history = Vec::new();
    let read = image.take((IMAGE_START_BYTES + HISTORY_BYTES_MAX) as u64).read_to_end(&mut history);
    read.map_err(|error| error.downcast().unwrap_or_else(StorageError::io("read", node.path())))?;
    let Some((start, rest)) = history.split_first_chunk::<IMAGE_START_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes(*start.last_chunk().expect("4 of the 13 bytes")) as usize;
    let history = &rest[..length.min(rest.len())];
    let named = |hash: ModuleHash| Some((history.windows(hash.0.len()).rposition(|bytes| bytes == hash.0)?, hash));
    let others = module_store::check(node.path())?.whole.into_iter().filter(|hash| *hash != active);
    others.filter_map(named).max().map_or(Ok(None), |(_, hash)| node.module(hash))
}
