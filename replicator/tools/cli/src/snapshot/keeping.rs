//! Retention for `snapshot save --keep`: names snapshot files by time, and deletes the oldest.

use std::{fs, io, path::Path, time::Duration};

use jiff::Timestamp;
use replicator_storage::SavedSnapshot;
use replicator_types::ClusterId;

use crate::new_file::UNFINISHED;

/// The prefix and suffix of the file names that --keep creates. Between them is the time.
const NAMED: (&str, &str) = ("replicator-", "Z.snapshot");
/// How many names a save tries.
const NAMES_MAX: u64 = 3_600;

/// Returns the possible names of a snapshot that is saved at `now`, the best first. Another save into the same folder
/// may have begun in the same second, so the names of the next seconds follow.
pub(super) fn names_from(now: Timestamp) -> impl Iterator<Item = String> {
    (0..NAMES_MAX).map(move |seconds| name_of(now + Duration::from_secs(seconds)))
}

/// Returns the file name for a snapshot that is saved at this time. The names sort by time.
fn name_of(now: Timestamp) -> String {
    format!("{}{}{}", NAMED.0, now.strftime("%FT%H%M%S"), NAMED.1)
}

/// Whether `file` is a saved snapshot of `cluster`. False if its head can't be read.
pub(super) fn is_of_cluster(file: &Path, cluster: ClusterId) -> bool {
    SavedSnapshot::open(file).is_ok_and(|saved| saved.head().manifest.info.cluster == cluster)
}

/// Deletes the oldest snapshot files in `folder` for which `is_own` holds, until `keep` are left. Never deletes `saved`,
/// the file just written, whose name may sort first if the clock was set back.
pub(super) fn remove_oldest(
    folder: &Path,
    saved: &Path,
    keep: usize,
    is_own: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    let mut named = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().into_string().unwrap_or_default();
        if name.starts_with(NAMED.0)
            && name.ends_with(NAMED.1)
            && !saved.ends_with(&name)
            && is_own(&folder.join(&name))
        {
            named.push(name);
        }
    }
    named.sort_unstable_by(|a, b| b.cmp(a));
    named.iter().skip(keep - 1).try_for_each(|old| fs::remove_file(folder.join(old)))
}

/// Deletes the temporary files of interrupted saves. Files modified within the last day stay, because their save may
/// still be running.
pub(super) fn remove_unfinished(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        let written = entry.metadata().and_then(|file| file.modified());
        let is_old = written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > Duration::from_secs(86_400)));
        if is_old && name.starts_with(UNFINISHED.0) && name.ends_with(UNFINISHED.1) {
            // Ignore errors: if the directory isn't writable, the save itself fails and reports that.
            let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::SystemTime};

    use super::*;

    #[test]
    fn newest_saved_snapshots_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let at = |day: u64| name_of(Timestamp::UNIX_EPOCH + Duration::from_secs(86_400 * day + 3_661));
        assert_eq!(at(0), "replicator-1970-01-01T010101Z.snapshot");
        for name in [&at(9), &at(40), &at(10), "notes.txt", "replicator-mine.snapshot"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        let left_beside = |saved: &str| {
            remove_oldest(folder.path(), &folder.path().join(saved), 2, |_| true).unwrap();
            let names =
                fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
            let mut left: Vec<_> = names.filter(|name| name.ends_with(NAMED.1)).collect();
            left.sort_unstable();
            left
        };
        assert_eq!(left_beside(&at(40)), [at(10), at(40)]);
        fs::write(folder.path().join(at(5)), "").unwrap();
        assert_eq!(left_beside(&at(5)), [at(5), at(40)]);
        assert!(["notes.txt", "replicator-mine.snapshot"].iter().all(|name| folder.path().join(name).exists()));
    }

    #[test]
    fn temporary_files_of_a_killed_save_are_removed_after_a_day() {
        let folder = tempfile::tempdir().unwrap();
        let files = [".replicator-a.new", ".replicator-a.new.7.new", ".replicator-b.new", ".replicator-notes"]
            .map(|name| folder.path().join(name));
        for (path, is_old) in files.iter().zip([true, true, false, true]) {
            let file = File::create(path).unwrap();
            if is_old {
                file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            }
        }
        remove_unfinished(folder.path());
        assert_eq!(files.map(|path| path.exists()), [false, false, true, true]);
    }
}
