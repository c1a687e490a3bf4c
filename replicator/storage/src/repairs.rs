//! The `repairs` file: a list of past repairs, for operators to read. It never affects the node's behaviour.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use crate::{NodeDir, StorageError, atomic_file, error::at_byte, node_dir::FileKind};

pub(crate) const REPAIRS_FILE: &str = "repairs";

/// How many repairs the file `repairs` keeps, one per line.
const LINES_MAX: usize = 100;

/// A report of one repaired corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The repaired file.
    pub path: PathBuf,
    /// The byte at which the corruption began, if known.
    pub offset: Option<u64>,
    /// What replaced the corrupt part, and where it came from.
    pub what: String,
}

impl Repair {
    pub fn new(path: &Path, offset: Option<u64>, what: impl Into<String>) -> Self {
        Self { path: path.to_owned(), offset, what: what.into() }
    }
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}: {}", self.path.display(), at_byte(self.offset), self.what)
    }
}

impl NodeDir {
    /// Adds repairs to the file `repairs`, each as a line with the current time. Keeps the last hundred lines.
    pub fn note_repairs(&self, repairs: &[Repair]) -> Result<(), StorageError> {
        let _changing = self.lock_files(FileKind::Repairs);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let path = self.path().join(REPAIRS_FILE);
        let mut lines = read(self.path());
        lines.extend(repairs.iter().map(|repair| format!("{now} {}", repair.to_string().replace('\n', " "))));
        let kept = &lines[lines.len().saturating_sub(LINES_MAX)..];
        atomic_file::replace(&path, (kept.join("\n") + "\n").as_bytes())
    }
}

/// Returns the recorded repairs of the node's data directory `dir`, oldest first. Each line begins with its time in
/// seconds since 1970. Empty if the file can't be read.
pub(crate) fn read(dir: &Path) -> Vec<String> {
    let text = fs::read(dir.join(REPAIRS_FILE)).unwrap_or_default();
    String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
}
