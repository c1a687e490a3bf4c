//! Manages the files in a directory of images: finds complete ones, installs and removes images, and cleans up after a
//! crash.

use std::{
    fs,
    path::{Path, PathBuf},
};

use replicator_types::Position;

use super::{
    ImageManifest, ImageReader,
    manifest::{self, Name},
    receiver,
};
use crate::{ImagesReport, StorageError, atomic_file};

/// An item in the list of a directory's images.
#[derive(Debug)]
pub struct ImageListing {
    /// The image's log position. Parsed from the manifest's file name, so it is known even if the manifest is corrupt.
    pub position: Position,
    /// The manifest, or why it can't be read.
    pub manifest: Result<ImageManifest, StorageError>,
}

/// Lists the images in `dir`, oldest first.
pub(crate) fn entries(dir: &Path) -> Result<Vec<ImageListing>, StorageError> {
    let positions = names(dir)?.into_iter().filter_map(|(_, name)| match name {
        Name::Manifest(position) => Some(position),
        _ => None,
    });
    let entry = |position| {
        let manifest = manifest(dir, position).transpose()?; // skip an image that was removed in the meantime
        Some(ImageListing { position, manifest })
    };
    Ok(positions.filter_map(entry).collect())
}

/// Reads the manifest of the image at `position`. `None` if there is none.
pub(super) fn manifest(dir: &Path, position: Position) -> Result<Option<ImageManifest>, StorageError> {
    let path = manifest::path(dir, position);
    let found = ImageManifest::read(&path)?;
    match found.as_ref().map(ImageManifest::position) {
        Some(other) if other != position => {
            Err(StorageError::damaged_image(path, None, format!("it is the manifest of the snapshot at {other}")))
        }
        _ => Ok(found),
    }
}

/// Installs the durable data file at `from`: renames it, writes its manifest, and deletes other data files of the same
/// position. A crash leaves either the position's previous image or the new image.
pub(super) fn install(dir: &Path, from: &Path, manifest: &ImageManifest) -> Result<(), StorageError> {
    let position = manifest.position();
    let image = dir.join(manifest.image_name());
    fs::rename(from, &image).map_err(StorageError::io("rename the new", &image))?;
    atomic_file::sync_dir(dir)?;
    let written = atomic_file::replace(&manifest::path(dir, position), &manifest.to_file());
    if let Err(error) = written {
        // Writing the manifest failed. Delete the new data file, unless the manifest that is now on disk refers to it.
        if !matches!(self::manifest(dir, position), Ok(Some(found)) if found.image_name() == manifest.image_name()) {
            let _ = fs::remove_file(&image);
        }
        return Err(error);
    }
    remove_images(dir, position, Some(&image))
}

/// Removes an image. Deletes the manifest first, so that there is never a manifest without its data.
pub(super) fn remove(dir: &Path, position: Position) -> Result<(), StorageError> {
    atomic_file::remove(&manifest::path(dir, position))?;
    atomic_file::sync_dir(dir)?;
    remove_images(dir, position, None)
}

/// Deletes the data files of this position, except for `kept`.
fn remove_images(dir: &Path, position: Position, kept: Option<&Path>) -> Result<(), StorageError> {
    for (path, name) in names(dir)? {
        if name == Name::Image(position) && Some(path.as_path()) != kept {
            atomic_file::remove(&path)?;
        }
    }
    atomic_file::sync_dir(dir)
}

/// Deletes the temporary files that a crash left behind. Keeps a partly received image.
///
/// Data files without a manifest are deleted only if `is_state_safe`, meaning that the log or another image covers the
/// state. Otherwise such a file may be the only copy. If a manifest is unreadable, all data files of its position are
/// kept, because it may refer to any of them.
pub(super) fn clean(dir: &Path, is_state_safe: bool) -> Result<(), StorageError> {
    let receiving = ImageManifest::read(&dir.join(receiver::MANIFEST_FILE)).ok().flatten();
    if let Some(receiving) = &receiving
        && manifest(dir, receiving.position()).is_ok_and(|installed| installed.as_ref() == Some(receiving))
        && !dir.join(receiver::IMAGE_FILE).exists()
    {
        receiver::delete_partial_image(dir)?; // A crash came between installing the image and this cleanup.
    }
    for (path, name) in names(dir)? {
        match name {
            Name::Unfinished => drop(atomic_file::remove(&path)?),
            Name::Image(position) => {
                let own = |manifest: &ImageManifest| dir.join(manifest.image_name()) == path;
                match manifest(dir, position) {
                    Err(error) if error.is_damage() || error.is_unread() => {}
                    Err(error) => return Err(error),
                    Ok(Some(manifest)) if own(&manifest) => {}
                    // The image was fully received, but the process exited before writing its manifest. Move the file
                    // back, so that the resumed transfer can install it.
                    Ok(_) if receiving.as_ref().is_some_and(own) => {
                        let back = dir.join(receiver::IMAGE_FILE);
                        fs::rename(&path, &back).map_err(StorageError::io("rename", &path))?;
                    }
                    // Another data file of this position has replaced this one.
                    Ok(Some(_)) => drop(atomic_file::remove(&path)?),
                    Ok(None) if is_state_safe => drop(atomic_file::remove(&path)?),
                    Ok(None) => {}
                }
            }
            Name::Foreign => tracing::warn!(file = %path.display(), "not a file of replicator's; left alone"),
            Name::Manifest(_) | Name::Receiving => {}
        }
    }
    atomic_file::sync_dir(dir)
}

/// Verifies all images in `dir` without changing anything.
pub(crate) fn check(dir: &Path) -> Result<ImagesReport, StorageError> {
    let mut checked = entries(dir)?;
    for entry in &mut checked {
        let read = match &entry.manifest {
            Ok(manifest) => ImageReader::open(dir, manifest.clone()).and_then(ImageReader::read_to_end_checked),
            Err(_) => Ok(()),
        };
        if let Err(error) = read {
            entry.manifest = Err(error);
        }
    }
    let foreign = names(dir)?.into_iter().filter(|(_, name)| *name == Name::Foreign).map(|(path, _)| path);
    Ok(ImagesReport { path: dir.to_owned(), snapshots: checked, foreign: foreign.collect() })
}

fn names(dir: &Path) -> Result<Vec<(PathBuf, Name)>, StorageError> {
    let names = atomic_file::names(dir)?;
    Ok(names.into_iter().map(|name| (dir.join(&name), Name::of(&name))).collect())
}
