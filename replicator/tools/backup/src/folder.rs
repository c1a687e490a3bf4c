//! File system operations that a directory-backed store needs in addition to those of `object_store`.

use std::{
    fs::{self, File, ReadDir},
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use tokio::task::spawn_blocking;

use crate::store::Listed;

/// Number of directory entries read per blocking task.
const CHUNK: usize = 4096;

/// Creates a folder and its parents. Durable on return.
pub(crate) fn create(folder: &Path) -> io::Result<()> {
    let missing = folder.ancestors().take_while(|path| !path.exists()).count();
    fs::create_dir_all(folder)?;
    folder.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Lists the files in `history`/`kind` whose names sort after `offset`. `object_store` would convert each path to a URL
/// first, which is too slow for finding the last few files of a million.
pub(crate) async fn list(history: &Path, kind: &str, offset: &str, mut each: impl FnMut(Listed)) -> io::Result<()> {
    let folder = history.join(kind);
    let mut unread = unless_missing(spawn_blocking(|| fs::read_dir(folder)).await?)?;
    while let Some(entries) = unread {
        let (kind, offset, listed) = (kind.to_owned(), offset.to_owned(), &mut Vec::new());
        (*listed, unread) = spawn_blocking(move || read_chunk(entries, &kind, &offset)).await??;
        listed.drain(..).for_each(&mut each);
    }
    Ok(())
}

/// Reads up to `CHUNK` directory entries. Also returns the iterator, unless it is exhausted.
fn read_chunk(mut entries: ReadDir, kind: &str, offset: &str) -> io::Result<(Vec<Listed>, Option<ReadDir>)> {
    let mut listed = Vec::new();
    for _ in 0..CHUNK {
        let Some(entry) = entries.next().transpose()? else { return Ok((listed, None)) };
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if *name > *offset
            && unfinished(&name).is_none()
            && let Some(file) = unless_missing(fs::metadata(entry.path()))?.filter(fs::Metadata::is_file)
        {
            let uploaded_us = file.mtime().saturating_mul(1_000_000);
            listed.push(Listed { name: format!("{kind}/{name}"), bytes: file.len(), uploaded_us });
        }
    }
    Ok((listed, Some(entries)))
}

/// Removes the temporary files of interrupted writes in `history`/`kind`, for objects that `is_old` selects.
pub(crate) fn remove_unfinished(history: &Path, kind: &str, is_old: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(history.join(kind)).into_iter().flatten().flatten() {
        if unfinished(&entry.file_name().to_string_lossy()).is_some_and(|name| is_old(&format!("{kind}/{name}"))) {
            unless_missing(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

/// Returns `NAME` for a temporary file such as `NAME#1`. `object_store` renames the file when complete, but a killed
/// writer leaves it behind.
fn unfinished(file: &str) -> Option<&str> {
    file.rsplit_once('#').filter(|(_, number)| number.parse::<u64>().is_ok()).map(|(name, _)| name)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
