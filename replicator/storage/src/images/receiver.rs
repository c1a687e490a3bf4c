//! Receives an image from a peer. An interrupted transfer can be resumed.

use std::{
    fs::{File, OpenOptions},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use sha2::{Digest, Sha256};

use super::{ImageManifest, ImagePiece, ImageStore, growing::GrowingFile, reader::DataFile};
use crate::{StorageError, atomic_file, disk_room, node_dir::Claim};

/// Name of the file with the manifest of the image that is being received.
pub(super) const MANIFEST_FILE: &str = "receiving.manifest";
/// Name of the file with the received part of the image's data file.
pub(super) const IMAGE_FILE: &str = "receiving.image";

/// Receives the data file of an image piece by piece. After a crash, or a drop before [`Self::finish`], the received
/// part stays on disk, and [`super::ImageStore::receive`] with the same manifest resumes the transfer.
#[derive(Debug)]
pub struct ImageReceiver {
    store: ImageStore,
    manifest: ImageManifest,
    /// The received part of the image's data file.
    file: GrowingFile,
    sha256: Sha256,
    /// True after a failed write. The file's content is then unknown until a new receiver verifies it.
    failed: bool,
    _claim: Claim,
}

impl ImageReceiver {
    pub(super) fn begin(store: ImageStore, manifest: ImageManifest, claim: Claim) -> Result<Self, StorageError> {
        let (manifest_path, path) = (store.path.join(MANIFEST_FILE), store.path.join(IMAGE_FILE));
        manifest.check_version(&manifest_path)?;
        // Reuse the received part only if its manifest is readable and describes the same image.
        let known = ImageManifest::read(&manifest_path).ok().flatten();
        if known.as_ref() != Some(&manifest) {
            // Delete the old data first, so that a crash can't pair it with the new manifest.
            delete_partial_image(&store.path)?;
            atomic_file::replace(&manifest_path, &manifest.to_file())
                .map_err(|error| disk_room::full_or(error, &store.path, manifest.data_bytes))?;
        }
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&path).map_err(StorageError::io("open", &path))?;
        let (whole, sha256) = verify_received_part(&path, file.try_clone().map_err(StorageError::io("open", &path))?)?;
        let received = whole.min(manifest.data_bytes);
        file.set_len(received).map_err(StorageError::io("shorten", &path))?;
        let missing = manifest.data_bytes - received;
        disk_room::require(&store.path, missing.saturating_add(store.options.spare_bytes))?;
        let file = GrowingFile::open(&path, received)?;
        Ok(Self { store, manifest, file, sha256, failed: false, _claim: claim })
    }

    #[must_use]
    pub fn manifest(&self) -> &ImageManifest {
        &self.manifest
    }

    /// Returns the offset of the next piece, which is the number of bytes received so far.
    #[must_use]
    pub fn resume_at(&self) -> u64 {
        self.file.bytes()
    }

    /// Writes the next piece of the data file. It is durable after [`Self::finish`].
    ///
    /// # Errors
    /// [`StorageError::PieceOutOfOrder`] if it has the wrong offset, or [`StorageError::PieceDamaged`] if its checksum
    /// is wrong; nothing has changed then. [`StorageError::DamagedImage`] if it extends beyond the file's end.
    /// [`StorageError::Full`] or another error if it can't be written; then drop this receiver, and receive again when
    /// the cause is gone.
    pub fn take(&mut self, piece: &ImagePiece) -> Result<(), StorageError> {
        let ImagePiece { offset, bytes, .. } = piece;
        let path = self.store.path.join(IMAGE_FILE);
        if self.failed {
            return Err(StorageError::failed(format!("a piece of {} couldn't be written before", path.display())));
        }
        let received = self.file.bytes();
        piece.check(received)?;
        let end = received + bytes.len() as u64;
        if end > self.manifest.data_bytes {
            let what = format!("a piece up to byte {end}, beyond the {} of its manifest", self.manifest.data_bytes);
            return Err(StorageError::damaged_image(path, *offset, what));
        }
        if let Err(error) = self.file.append(bytes) {
            self.failed = true;
            return Err(disk_room::full_or(error, &self.store.path, self.manifest.data_bytes - received));
        }
        self.sha256.update(bytes);
        Ok(())
    }

    /// Verifies and installs the image, durably. Replaces another image of the same position.
    ///
    /// # Errors
    /// [`StorageError::PieceOutOfOrder`] if bytes are missing; the received part is kept.
    /// [`StorageError::DamagedImage`] if the file doesn't match its manifest; it is deleted, and receiving starts
    /// over. Other errors if something can't be written or fsynced.
    pub fn finish(self) -> Result<ImageManifest, StorageError> {
        let Self { store, manifest, mut file, sha256, failed, _claim } = self;
        let path = store.path.join(IMAGE_FILE);
        if failed || file.bytes() != manifest.data_bytes {
            return Err(StorageError::PieceOutOfOrder { offset: manifest.data_bytes, wanted: file.bytes() });
        }
        if <[u8; 32]>::from(sha256.finalize()) != manifest.data_sha256 {
            drop(file);
            delete_partial_image(&store.path)?;
            return Err(StorageError::damaged_image(
                path,
                None,
                "what was received has another SHA-256 than its manifest says",
            ));
        }
        file.finish().map_err(|error| disk_room::full_or(error, &store.path, manifest.data_bytes))?;
        store.install(&path, &manifest)?;
        delete_partial_image(&store.path)?;
        Ok(manifest)
    }
}

/// Deletes the received part of an image, and then its manifest.
pub(super) fn delete_partial_image(dir: &Path) -> Result<(), StorageError> {
    for name in [IMAGE_FILE, MANIFEST_FILE] {
        if atomic_file::remove(&dir.join(name))? {
            atomic_file::sync_dir(dir)?;
        }
    }
    Ok(())
}

/// Verifies the received part of a data file. Returns the end of its last complete chunk, and the SHA-256 of everything
/// before that. The rest may be incomplete after a crash, and is received again.
fn verify_received_part(path: &Path, file: File) -> Result<(u64, Sha256), StorageError> {
    let mut data = match DataFile::open(path, file) {
        // The file's header is corrupt, or has another version than the manifest says.
        Err(error) if error.is_damage() || error.is_unread() => return Ok((0, Sha256::new())),
        opened => opened?,
    };
    let mut stored = Vec::new();
    loop {
        match data.next(&mut stored) {
            Ok(chunk) if !chunk.is_end() => {}
            Err(error) if !(error.is_damage() || error.is_unread()) => return Err(error),
            _ => return Ok((data.at, data.sha256)),
        }
    }
}
