//! The manifest of an image, and the names of its files.

use std::path::{Path, PathBuf};

use replicator_types::{
    ClusterId, Lineage, ModuleHash, Position,
    codec::{CodecError, Format},
};
use serde::{Deserialize, Serialize};

use super::chunk;
use crate::{StorageError, atomic_file, sealed_file};

const MAGIC: [u8; 8] = *b"RPLSNAP\n";
const MANIFEST_ENDING: &str = ".manifest";
const IMAGE_ENDING: &str = ".image";

/// The metadata of an image (state machine snapshot), which the caller supplies before writing it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageInfo {
    /// The last log entry that the image includes.
    pub position: Position,
    /// The id of the cluster history to which the image's last entry belongs (safety rule 3).
    pub lineage: Lineage,
    pub cluster: ClusterId,
    /// The module that was active at the image's position.
    pub module: ModuleHash,
    /// The fingerprint of the wasm engine that the log requires at the image's position (safety rule 19).
    pub engine: String,
    /// The running digest at the image's position: a hash of the results of all entries up to there.
    pub digest: u128,
    /// The Raft membership at the image's position, in the replication strategy's own encoding. Empty in a chain.
    pub extra: Vec<u8>,
    /// When the image was taken, in microseconds since 1970 by the clock of the node that took it. Retention, erasure
    /// and backups use it to choose images by age.
    pub created_us: i64,
}

/// Describes a complete image and its data file. Stored beside the data file, and sent to a peer before the file's
/// bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageManifest {
    pub info: ImageInfo,
    /// The format version of the data file.
    pub data_version: u8,
    /// The uncompressed size of the image.
    pub image_bytes: u64,
    pub data_bytes: u64,
    pub data_sha256: [u8; 32],
}

impl Format for ImageManifest {
    const WHAT: &'static str = "snapshot manifest";
}

impl ImageManifest {
    /// Returns the image's log position.
    #[must_use]
    pub fn position(&self) -> Position {
        self.info.position
    }

    pub(super) fn to_file(&self) -> Vec<u8> {
        sealed_file::encode(&MAGIC, self)
    }

    /// Reads the manifest at `path`. `None` if the file doesn't exist.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, StorageError> {
        let Some(bytes) = atomic_file::read(path)? else { return Ok(None) };
        let damaged = |what| StorageError::damaged_image(path, None, what);
        let manifest: Self = sealed_file::decode(&MAGIC, path, &bytes, damaged)?;
        manifest.check_version(path)?;
        Ok(Some(manifest))
    }

    /// Returns an error if the data file has another format version than this program reads.
    pub(crate) fn check_version(&self, path: &Path) -> Result<(), StorageError> {
        if self.data_version == chunk::VERSION {
            return Ok(());
        }
        let source = CodecError::Version { what: chunk::WHAT, found: self.data_version, expected: chunk::VERSION };
        Err(StorageError::version(path)(source))
    }

    /// Returns the data file's name. It depends on the content, so that two images of the same position have different
    /// files.
    pub(super) fn image_name(&self) -> String {
        let content = base16ct::lower::encode_string(&self.data_sha256[..8]);
        format!("{}.{content}{IMAGE_ENDING}", stem(self.position()))
    }
}

/// Returns the path of the manifest for the image at `position`.
pub(super) fn path(dir: &Path, position: Position) -> PathBuf {
    dir.join(format!("{}{MANIFEST_ENDING}", stem(position)))
}

/// Returns the name of a data file that is being written.
pub(super) fn unfinished_name(position: Position) -> String {
    format!("{}{IMAGE_ENDING}.{}", stem(position), atomic_file::TEMPORARY)
}

/// Formats a position so that names sort like positions.
fn stem(position: Position) -> String {
    format!("{:020}-{:020}", position.epoch.0, position.index.0)
}

/// The kind of a file in an image directory, parsed from its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Name {
    Manifest(Position),
    /// The data file of an image.
    Image(Position),
    /// A temporary file, which is being written or was left by a crash.
    Unfinished,
    /// The manifest or data file of a partly received image.
    Receiving,
    /// A file that doesn't belong here.
    Foreign,
}

impl Name {
    pub(super) fn of(name: &str) -> Self {
        if name == super::receiver::MANIFEST_FILE || name == super::receiver::IMAGE_FILE {
            return Self::Receiving;
        }
        if let Some(whole) = name.strip_suffix(atomic_file::TEMPORARY).and_then(|name| name.strip_suffix('.')) {
            let is_ours = Self::of(whole) != Self::Foreign || position_in(whole, IMAGE_ENDING).is_some();
            return if is_ours { Self::Unfinished } else { Self::Foreign };
        }
        if let Some(position) = position_in(name, MANIFEST_ENDING) {
            return Self::Manifest(position);
        }
        let image = name.strip_suffix(IMAGE_ENDING).and_then(|name| name.rsplit_once('.'));
        let is_content = |text: &str| text.len() == 16 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        match image.filter(|(_, content)| is_content(content)).and_then(|(stem, _)| position_in(stem, "")) {
            Some(position) => Self::Image(position),
            None => Self::Foreign,
        }
    }
}

/// Parses the position in a name with this ending. `None` if it isn't formatted as expected.
fn position_in(name: &str, ending: &str) -> Option<Position> {
    let found = name.strip_suffix(ending)?;
    let (epoch, index) = found.split_once('-')?;
    let position = Position::new(epoch.parse().ok()?, index.parse().ok()?);
    (stem(position) == found).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_file_names_are_recognised() {
        let position = Position::new(3, 40);
        let stem = "00000000000000000003-00000000000000000040";
        assert_eq!(Name::of(&format!("{stem}.manifest")), Name::Manifest(position));
        assert_eq!(Name::of(&format!("{stem}.0123456789abcdef.image")), Name::Image(position));
        for unfinished in ["manifest.new", "image.new", "0123456789abcdef.image.new"] {
            assert_eq!(Name::of(&format!("{stem}.{unfinished}")), Name::Unfinished, "{unfinished}");
        }
        assert_eq!(Name::of("receiving.manifest.new"), Name::Unfinished);
        assert_eq!(Name::of("receiving.image"), Name::Receiving);
        for foreign in ["readme", "x.new", "3-40.manifest", "manifest", "", ".new", &format!("{stem}.image")] {
            assert_eq!(Name::of(foreign), Name::Foreign, "{foreign}");
        }
        assert_eq!(Name::of(&format!("{stem}.0123456789ABCDEF.image")), Name::Foreign);
        assert_eq!(Name::of(&unfinished_name(position)), Name::Unfinished);
    }
}
