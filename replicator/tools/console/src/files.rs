//! The files of a console: modules that the page uploads, and snapshots and exports that it downloads.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tempfile::TempDir;

use crate::commands::is_file_name;

/// How much of a file is read per call.
const PIECE_BYTES: usize = 256 << 10;

/// A folder that only its owner can open, because snapshots and logs contain all data of the cluster. It is removed
/// when the console ends.
#[derive(Debug)]
pub(crate) struct Files(TempDir);

impl Files {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let folder =
            tempfile::Builder::new().prefix("replicator-console-").permissions(Permissions::from_mode(0o700)).tempdir();
        Ok(Self(folder.context("can't make a folder for files")?))
    }

    pub(crate) fn folder(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn write(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        ensure!(is_file_name(name), "{name:?} is no name for a file: use letters, digits, dots and hyphens");
        fs::write(self.folder().join(name), content).with_context(|| format!("can't store {name}"))
    }

    /// Removes a file, and streams its content in chunks. `None` if the name is invalid or there is no such file.
    pub(crate) fn take(&self, name: &str) -> Option<BoxStream<'static, io::Result<Bytes>>> {
        let path = is_file_name(name).then(|| self.folder().join(name))?;
        let file = File::open(&path).ok()?;
        fs::remove_file(path).ok()?;
        let pieces = stream::try_unfold(file, async |mut file| {
            let mut piece = vec![0; PIECE_BYTES];
            let read = file.read(&mut piece)?;
            piece.truncate(read);
            Ok((read > 0).then(|| (Bytes::from(piece), file)))
        });
        Some(pieces.boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_cannot_open_the_folder() {
        let files = Files::new().unwrap();
        assert_eq!(fs::metadata(files.folder()).unwrap().permissions().mode() & 0o777, 0o700);
    }
}
