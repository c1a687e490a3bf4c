//! Detects changes to source files by polling.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

use replicator_cli::module::typescript::{is_client, is_types};

/// The watched files and directories, each with its state at the last poll.
#[derive(Debug, Default)]
pub(super) struct WatchedFiles(BTreeMap<PathBuf, SavedFiles>);

impl WatchedFiles {
    pub(super) fn add(&mut self, path: &Path) {
        self.0.entry(path.to_owned()).or_insert_with(|| SavedFiles::at(path));
    }

    /// Whether a file was saved, added or removed since the last call.
    pub(super) fn have_changed(&mut self) -> bool {
        let now: BTreeMap<_, _> = self.0.keys().map(|path| (path.clone(), SavedFiles::at(path))).collect();
        std::mem::replace(&mut self.0, now) != self.0
    }
}

/// A cheap fingerprint of a file or directory tree: the file count and the latest modification time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SavedFiles {
    count: usize,
    latest_change: Option<SystemTime>,
}

impl SavedFiles {
    /// Scans `path` recursively, skipping generated client and type directories.
    fn at(path: &Path) -> Self {
        if let Some(file) = path.metadata().ok().filter(fs::Metadata::is_file) {
            return Self { count: 1, latest_change: file.modified().ok() };
        }
        let mut found = Self { count: 0, latest_change: None };
        for entry in entries(path) {
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() && (is_client(&entry.path()) || is_types(&entry.path())) => {}
                Ok(metadata) if metadata.is_dir() => {
                    let inner = Self::at(&entry.path());
                    found.count += inner.count;
                    found.latest_change = found.latest_change.max(inner.latest_change);
                }
                // With `dev >dev.log`, each build would otherwise trigger the next.
                Ok(metadata) if is_own_output(&metadata) => {}
                Ok(metadata) => {
                    found.count += 1;
                    found.latest_change = found.latest_change.max(metadata.modified().ok());
                }
                Err(_) => {}
            }
        }
        found
    }
}

/// Whether `file` is this process's standard output or standard error.
fn is_own_output(file: &fs::Metadata) -> bool {
    let mut outputs = ["/dev/stdout", "/dev/stderr"].into_iter().flat_map(fs::metadata);
    outputs.any(|output| (output.dev(), output.ino()) == (file.dev(), file.ino()))
}

/// Lists a directory, without hidden files, build output, and the directories of local clusters.
pub(super) fn entries(folder: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok).filter(|entry| {
        let name = entry.file_name();
        let is_build_output = ["target", "node_modules", "Cargo.lock"].iter().any(|built| name == *built)
            || name.to_string_lossy().starts_with('.');
        !is_build_output && !entry.path().join("n1.toml").exists()
    })
}

/// Returns true if `data_dir` is within the source directory `folder` and holds other files than the nodes'. Then
/// either node files would trigger rebuilds, or those sources wouldn't be watched.
pub(super) fn has_sources(data_dir: &Path, folder: &Path) -> bool {
    let (Ok(inner), Ok(folder)) = (data_dir.canonicalize(), folder.canonicalize()) else { return false };
    let is_of_node = |name: &str| ["n1", "n2", "n3"].iter().any(|node| name.starts_with(node));
    inner.starts_with(folder) && entries(&inner).any(|entry| !is_of_node(&entry.file_name().to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saving_a_source_file_is_detected_and_build_output_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            let file = folder.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        };
        write("src/lib.rs");
        let mut watched = WatchedFiles::default();
        watched.add(folder.path());
        write("types/replicator.d.ts");
        write("web/client/connection.js");
        write("web/client/replicator.d.ts");
        write("target/release/deps.d");
        write("Cargo.lock");
        write(".git/index");
        write("web/node_modules/left-pad/index.js");
        write("data/n1.toml");
        assert!(!watched.have_changed());
        write("migrations/002_index.sql");
        assert_eq!([watched.have_changed(), watched.have_changed()], [true, false]);
        let has_sources = |data: &str| has_sources(&folder.path().join(data), folder.path());
        assert_eq!([".", "src", "data", "new"].map(has_sources), [true, true, false, false]);
    }
}
