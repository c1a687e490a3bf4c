//! The node's audit trail: what operators have changed through this node, and the primaries that it has seen. The lists
//! are only for display, and never affect the node's behaviour.
//!
//! Each list is a text file with one line per record version: a record is updated by appending it again. Each append
//! begins with a line feed, so that it can't continue a torn line. A file that doesn't begin with a line feed has had
//! its oldest records dropped; all releases share this convention.

mod record;

use std::{
    collections::BTreeMap,
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
};

use replicator_types::LogIndex;

use self::record::LINE_BYTES_MAX;
pub use self::record::RecordedChange;
use crate::{NodeDir, StorageError, atomic_file, node_dir::FileKind};

/// Maximum number of records in a list.
const LISTED_MAX: usize = 1_000;
/// File size at which a list is compacted to the latest versions of its last [`LISTED_MAX`] records.
const FILE_BYTES_MAX: u64 = 2 * (LISTED_MAX * LINE_BYTES_MAX) as u64;

/// Identifies one list of the audit trail. Each list has its own file and limit, so that frequent records don't evict
/// rare records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeList {
    /// Operators' changes of the cluster itself.
    Cluster,
    Elections,
    /// Images that operators have taken or saved.
    Snapshots,
    /// Requests of operators' tools, such as `sql` and `import`.
    Tools,
    /// Requests that operators have sent on behalf of users, and forced logouts.
    Requests,
    /// Queries that operators have sent on behalf of users.
    Queries,
}

impl ChangeList {
    pub const ALL: [Self; 6] =
        [Self::Cluster, Self::Elections, Self::Snapshots, Self::Tools, Self::Requests, Self::Queries];

    const fn file(self) -> &'static str {
        match self {
            Self::Cluster => "changes",
            Self::Elections => "elections",
            Self::Snapshots => "snapshots-taken",
            Self::Tools => "requests-of-tools",
            Self::Requests => "requests-as-users",
            Self::Queries => "queries-as-users",
        }
    }
}

/// The retained records of a [`ChangeList`]: at most the last 1,000.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeptChanges {
    /// The records, oldest first.
    pub records: Vec<RecordedChange>,
    /// True if older records were dropped.
    pub is_cut: bool,
}

impl KeptChanges {
    fn parse(file: &[u8]) -> Self {
        let is_cut = matches!(file.first(), Some(b'#' | b'0'..=b'9'));
        Self::of(String::from_utf8_lossy(file).lines().filter_map(RecordedChange::parse), is_cut)
    }

    /// Keeps the latest version of each of the last 1,000 records. Versions of one record have the same `time_us` and
    /// the same nonzero `number`.
    pub fn of(versions: impl Iterator<Item = RecordedChange>, is_cut: bool) -> Self {
        let (mut records, mut places) = (Vec::new(), BTreeMap::new());
        for record in versions {
            let place = *places.entry((record.time_us, record.number)).or_insert(records.len());
            match records.get_mut(place).filter(|_| record.number != 0) {
                Some(earlier) => *earlier = record,
                None => records.push(record),
            }
        }
        let dropped = records.drain(..records.len().saturating_sub(LISTED_MAX)).count();
        Self { records, is_cut: is_cut || dropped > 0 }
    }

    fn encode(&self) -> Vec<u8> {
        lines(&self.records).bytes().skip(self.is_cut.into()).collect()
    }
}

fn lines(records: &[RecordedChange]) -> String {
    records.iter().flat_map(|record| ["\n".to_owned(), record.line()]).collect()
}

impl NodeDir {
    /// Adds or updates `records` in `list`. Durable on return, except for [`ChangeList::Elections`]: an fsync could
    /// delay the first writes after an election, and the other nodes record it too.
    ///
    /// # Errors
    /// If the file can't be written. This does no harm to the node.
    pub fn record_changes(&self, list: ChangeList, records: &[RecordedChange]) -> Result<(), StorageError> {
        let _changing = self.lock_files(FileKind::Repairs); // All these lists change rarely, so they share a lock.
        let (path, is_durable) = (self.path().join(list.file()), list != ChangeList::Elections);
        let append = || -> io::Result<u64> {
            let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
            let bytes_before = file.metadata()?.len();
            file.write_all(lines(records).as_bytes())?;
            if is_durable {
                file.sync_data()?;
            }
            Ok(bytes_before)
        };
        match append().map_err(StorageError::io("append to", &path))? {
            0 if is_durable => atomic_file::sync_dir(self.path()),
            FILE_BYTES_MAX.. => atomic_file::replace(&path, &self.changes(list)?.encode()),
            _ => Ok(()),
        }
    }

    /// Reads the retained records of `list`.
    ///
    /// # Errors
    /// If its file can't be read.
    pub fn changes(&self, list: ChangeList) -> Result<KeptChanges, StorageError> {
        Ok(KeptChanges::parse(&atomic_file::read(&self.path().join(list.file()))?.unwrap_or_default()))
    }

    /// Durably removes user data from all records that precede the erasure at the log index `index` and log time
    /// `time_us`. Also compacts each file, which drops superseded and evicted lines.
    ///
    /// # Errors
    /// If a file can't be read or replaced.
    pub fn erase_changes(&self, index: LogIndex, time_us: i64) -> Result<(), StorageError> {
        let _changing = self.lock_files(FileKind::Repairs);
        for list in ChangeList::ALL {
            let path = self.path().join(list.file());
            atomic_file::remove(&atomic_file::temporary_name(&path))?; // A crash may have left a copy.
            let file = atomic_file::read(&path)?.unwrap_or_default();
            let mut kept = KeptChanges::parse(&file);
            kept.records.iter_mut().for_each(|record| record.erase_before(index, time_us));
            let erased = kept.encode();
            if erased != file {
                atomic_file::replace(&path, &erased)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{ChangeList::Cluster, *};

    fn change(time_us: i64, what: &str) -> RecordedChange {
        RecordedChange { time_us, number: 1, user: "ann".into(), what: what.into(), ..RecordedChange::default() }
    }

    fn folder() -> (tempfile::TempDir, NodeDir) {
        let scratch = tempfile::tempdir().unwrap();
        let dir = NodeDir::open(scratch.path(), "n1").unwrap();
        (scratch, dir)
    }

    #[test]
    fn torn_update_leaves_the_outcome_unknown() {
        let begun = RecordedChange { unknown: 1, ..change(1, "remove n3") };
        let done = RecordedChange { done: 1, ..change(1, "remove n3") };
        let (update, next) = (done.line(), change(2, "add n4\nand more").line());
        for bytes in 0..=update.len() {
            let file = format!("\n{}\n{}\n{next}", begun.line(), &update[..bytes]);
            let first = if bytes == update.len() { &done } else { &begun };
            let records = vec![first.clone(), change(2, "add n4 and more")];
            assert_eq!(KeptChanges::parse(file.as_bytes()), KeptChanges { records, is_cut: false });
        }
    }

    #[test]
    fn last_thousand_changes_are_listed_and_the_file_stays_small() {
        let (scratch, dir) = folder();
        assert_eq!(dir.changes(Cluster).unwrap(), KeptChanges::default());
        let [node, user, import_id, what, data, error] = [(); 6].map(|()| "𝄞".repeat(300));
        let long = RecordedChange { node, user, import_id, what, data, error, ..change(0, "") };
        assert!(long.line().len() <= LINE_BYTES_MAX);
        let filler: Vec<_> = (0..2_300).map(|time_us| RecordedChange { time_us, ..long.clone() }).collect();
        dir.record_changes(Cluster, &filler).unwrap();
        dir.record_changes(Cluster, &[change(2_300, "last")]).unwrap();
        let KeptChanges { records, is_cut } = dir.changes(Cluster).unwrap();
        assert_eq!((records.len(), records[0].time_us, &*records[999].what, is_cut), (1_000, 1_301, "last", true));
        assert!(fs::metadata(scratch.path().join("changes")).unwrap().len() < FILE_BYTES_MAX / 2);
    }

    #[test]
    fn records_push_out_only_their_own_kind_and_the_list_says_so() {
        let (_scratch, dir) = folder();
        let many: Vec<_> = (0..1_000).map(|time_us| change(time_us, "a")).collect();
        for list in ChangeList::ALL {
            dir.record_changes(list, &many).unwrap();
        }
        dir.record_changes(ChangeList::Requests, &[change(1_000, "a")]).unwrap();
        for _ in 0..2 {
            for list in ChangeList::ALL {
                let (kept, is_cut) = (dir.changes(list).unwrap(), list == ChangeList::Requests);
                assert_eq!((kept.records.len(), kept.records[0].time_us, kept.is_cut), (1_000, is_cut.into(), is_cut));
            }
            dir.erase_changes(LogIndex(1), 0).unwrap();
        }
    }

    #[test]
    fn erasure_finds_users_data_in_the_lines_of_release_0_5() {
        let (scratch, dir) = folder();
        let path = scratch.path().join("changes");
        let old = "\n1\t0\tn1\tann\tsend a request as operator:sql: {bob: 1} (it isn't known whether this happened)\
                   \n1\t0\tn1\tann\tsend queries as account:bob\n3\t0\tn1\tann\tset limits: sessions 7\n17\t0\tbob\
                   \n9000000000\t0\tn1\tann\tlog out openid:later";
        fs::write(&path, old).unwrap();
        dir.erase_changes(LogIndex(5), 10).unwrap();
        let file = fs::read_to_string(&path).unwrap();
        assert!(!file.contains("bob"), "{file}");
        let records = dir.changes(Cluster).unwrap().records;
        let texts: Vec<_> = records.iter().map(|record| record.what.clone() + &record.data).collect();
        let erased = ["send a request as operator:sql: (erased)", "send queries as account:(erased)"];
        assert_eq!(texts, [erased, ["set limits: sessions 7", "log out openid:later"]].concat());
        assert_eq!((&*records[0].user, records[0].time_us, records[0].unknown), ("ann", 1, 1));
        assert_eq!((&*records[2].node, &*records[2].user, records[2].time_us, records[2].number), ("n1", "ann", 3, 0));
    }
}
