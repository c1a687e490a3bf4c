//! Lists changes of the cluster: what operators have changed through this node, and the primaries that it has seen. The
//! list is for people. The node itself never uses it.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
};

use crate::{NodeDir, StorageError, atomic_file, node_dir::FileKind};

/// How many changes each list keeps.
const LISTED_MAX: usize = 1_000;
/// Maximum length of a line in the file, in bytes. The end of a longer one is cut off.
const LINE_BYTES_MAX: usize = 1_000;
/// At this size the file is replaced by one with the listed changes only.
const FILE_BYTES_MAX: u64 = 2 * (LISTED_MAX * LINE_BYTES_MAX) as u64;

/// A list of changes. Each has a file and a limit of its own, so that frequent records don't push out rare ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeList {
    /// Operators' changes of the cluster itself, and elections.
    Cluster,
    /// Requests that operators have sent as users.
    Requests,
    /// Queries that operators have sent as users.
    Queries,
}

impl ChangeList {
    const fn file(self) -> &'static str {
        match self {
            Self::Cluster => "changes",
            Self::Requests => "requests-as-users",
            Self::Queries => "queries-as-users",
        }
    }
}

/// A change of the cluster by an operator, or an election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedChange {
    /// Time of the change, in microseconds since 1970 on this node's clock.
    pub time_us: i64,
    /// The term or epoch that began with the election. 0 for an operator's change.
    pub epoch: u64,
    /// Name of the node that carried out the change, or became the primary.
    pub node: String,
    /// Name of the operator. Empty for an election.
    pub user: String,
    /// Description of the change.
    pub what: String,
}

impl RecordedChange {
    /// Formats the change as a line of five fields, separated by tabs.
    fn line(&self) -> String {
        let Self { time_us, epoch, node, user, what } = self;
        let plain = |text: &str| text.replace(char::is_control, " ");
        let mut line = format!("{time_us}\t{epoch}\t{}\t{}\t{}", plain(node), plain(user), plain(what));
        line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
        line
    }

    /// Parses a line. None if a crash has torn it.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(5, '\t');
        let (time_us, epoch) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let mut text = || fields.next().map(str::to_owned);
        Some(Self { time_us, epoch, node: text()?, user: text()?, what: text()? })
    }
}

impl NodeDir {
    /// Adds a change to a list. An operator's change is durable on return. An election isn't, since an fsync could
    /// delay the first writes after it, and the other nodes record it too.
    ///
    /// # Errors
    /// If the file can't be written. This does no harm to the node.
    pub fn record_change(&self, list: ChangeList, change: &RecordedChange) -> Result<(), StorageError> {
        let _changing = self.lock_files(FileKind::Repairs); // All these lists change rarely, so they share a lock.
        let path = self.path().join(list.file());
        let append = || -> io::Result<u64> {
            let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
            // A line that a crash has torn must not continue with this one.
            file.write_all(format!("\n{}", change.line()).as_bytes())?;
            if change.epoch == 0 {
                file.sync_data()?;
            }
            Ok(file.metadata()?.len())
        };
        let bytes = append().map_err(StorageError::io("append to", &path))?;
        if bytes > FILE_BYTES_MAX {
            let listed: Vec<String> = self.read_changes(list)?.iter().map(RecordedChange::line).collect();
            atomic_file::replace(&path, listed.join("\n").as_bytes())?;
        } else if change.epoch == 0 {
            atomic_file::sync_dir(self.path())?; // The file may be new.
        }
        Ok(())
    }

    /// Returns the last thousand changes of each list, oldest first.
    ///
    /// # Errors
    /// If a file can't be read.
    pub fn changes(&self) -> Result<Vec<RecordedChange>, StorageError> {
        let mut changes = self.read_changes(ChangeList::Cluster)?;
        for list in [ChangeList::Requests, ChangeList::Queries] {
            changes.extend(self.read_changes(list)?);
        }
        changes.sort_by_key(|change| change.time_us);
        Ok(changes)
    }

    fn read_changes(&self, list: ChangeList) -> Result<Vec<RecordedChange>, StorageError> {
        let text = atomic_file::read(&self.path().join(list.file()))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let mut changes: Vec<_> = text.lines().filter_map(RecordedChange::parse).collect();
        changes.drain(..changes.len().saturating_sub(LISTED_MAX));
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn change(number: i64, what: &str) -> RecordedChange {
        let (node, user) = ("n1".to_owned(), "ann".to_owned());
        RecordedChange { time_us: number, epoch: 0, node, user, what: what.to_owned() }
    }

    #[test]
    fn last_thousand_changes_are_listed_and_the_file_stays_small() {
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = NodeDir::open(scratch.path(), "n1").expect("it opens");
        assert_eq!(dir.changes().expect("it is read"), []);
        let election = RecordedChange { epoch: 7, user: String::new(), ..change(1, "became the primary") };
        dir.record_change(ChangeList::Cluster, &election).expect("it is written");
        // A power failure has torn the last line.
        let path = scratch.path().join(ChangeList::Cluster.file());
        let torn = fs::read_to_string(&path).expect("a file") + "\n17\t0\tn";
        fs::write(&path, torn).expect("a file");
        dir.record_change(ChangeList::Cluster, &change(2, "remove n3\nand more")).expect("it is written");
        assert_eq!(dir.changes().expect("it is read"), [election, change(2, "remove n3 and more")]);

        let long = "é".repeat(LINE_BYTES_MAX);
        let filler: Vec<String> = (3..2_100).map(|number| change(number, &long).line()).collect();
        assert!(filler.iter().all(|line| line.len() <= LINE_BYTES_MAX));
        fs::write(&path, filler.join("\n")).expect("a file");
        dir.record_change(ChangeList::Cluster, &change(2_100, "last")).expect("it is written");
        let listed = dir.changes().expect("it is read");
        assert_eq!((listed.len(), listed[0].time_us, listed[999].what.as_str()), (1_000, 1_101, "last"));
        assert!(fs::metadata(&path).expect("a file").len() < FILE_BYTES_MAX / 2 + 1_000);
    }

    #[test]
    fn requests_and_queries_as_users_push_out_only_their_own_kind() {
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = NodeDir::open(scratch.path(), "n1").expect("it opens");
        dir.record_change(ChangeList::Cluster, &change(1, "activate")).expect("it is written");
        for (list, what) in [(ChangeList::Requests, "request"), (ChangeList::Queries, "query")] {
            let lines: Vec<String> = (2..1_500).map(|number| change(number, what).line()).collect();
            fs::write(scratch.path().join(list.file()), lines.join("\n")).expect("a file");
            dir.record_change(list, &change(1_500, what)).expect("it is written");
        }
        let listed = dir.changes().expect("it is read");
        assert_eq!((listed.len(), &listed[0], &listed[1]), (2_001, &change(1, "activate"), &change(501, "request")));
        assert_eq!(listed[2_000], change(1_500, "query"));
    }
}
