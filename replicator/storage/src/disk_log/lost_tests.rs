//! Tests with blocks that the disk can't read: a peer's entries replace them, and no entry is given up whose block may
//! become readable again.

use std::{fs, os::unix::fs::symlink, sync::mpsc};

use super::{block_file::BLOCK_BYTES, watermark::WATERMARK_FILE, window::tests::lose, *};
use crate::NodeDir;

const LOG: &str = "log";

/// A peer with an intact log.
struct Peer<'a> {
    records: &'a [LogRecord],
    /// Whether all other voters report the last entries of their logs.
    tells_newest: bool,
}

impl EntrySource for Peer<'_> {
    fn entries(&mut self, from: LogIndex, to: LogIndex, anchor: Position) -> Result<PeerEntries, EntriesUnavailable> {
        if !self.records.iter().any(|record| record.position == anchor) {
            return Err(EntriesUnavailable::Never(format!("it has no {anchor}")));
        }
        let before =
            self.records.iter().map(|record| record.position).take_while(|position| position.index < from).last();
        let records =
            self.records.iter().filter(|record| (from..to).contains(&record.position.index)).cloned().collect();
        Ok(PeerEntries { from: "b".into(), before, records })
    }

    fn newest(&mut self) -> Result<Option<Position>, EntriesUnavailable> {
        let last = self.records.last().map(|record| record.position);
        if self.tells_newest { Ok(last) } else { Err(EntriesUnavailable::Never("a chain".into())) }
    }
}

fn open(dir: &NodeDir) -> Result<DiskLog, StorageError> {
    let options = DiskLogOptions {
        segment_bytes_max: 4 * BLOCK_BYTES,
        record_bytes_max: 256,
        cache_bytes_max: 0,
        ..DiskLogOptions::default()
    };
    DiskLog::open(dir, LOG, options).map(|(log, _)| log)
}

fn read_all(log: &DiskLog) -> Vec<LogRecord> {
    log.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX).unwrap()
}

/// Who helps with the repair: nobody, one peer, or a peer while all other voters report the last entries of their logs.
const HELPERS: [&str; 3] = ["nobody", "a peer", "all voters"];

/// Makes each block of a log unreadable in turn, and repairs the log with each of [`HELPERS`]. Returns for each helper
/// how many logs were repaired, and how many were refused because of an unreadable block. A log that can be opened must
/// contain all entries.
fn lose_each_block(is_closed: bool) -> ([usize; 3], [usize; 3]) {
    let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let dir = NodeDir::open(scratch.path(), "a").unwrap();
    let path = scratch.path().join(LOG);
    let durable = path.join(WATERMARK_FILE);
    let record =
        |index| LogRecord { position: Position::new(1, index), payload: vec![1; 20 + (index % 7) as usize * 3].into() };
    let all: Vec<_> = (0..400).map(record).collect();
    let log = open(&dir).unwrap();
    let mut watermarks = Vec::new();
    for batch in [0..260, 260..330, 330..400] {
        let (done, wait) = mpsc::channel();
        log.append(all[batch].to_vec(), Box::new(move |result| done.send(result).unwrap())).unwrap();
        wait.recv().unwrap().unwrap();
        watermarks.push(fs::read(&durable).unwrap());
    }
    drop(log);
    if !is_closed {
        // Simulate a power loss that reverts the last watermarks.
        fs::write(&durable, &watermarks[0]).unwrap();
    }
    let names = || fs::read_dir(&path).unwrap().map(|file| file.unwrap().path());
    let made = names().filter(|file| file.extension().is_none_or(|ending| ending != "new"));
    let files: Vec<_> = made.map(|file| (file.clone(), fs::read(&file).unwrap())).collect();

    let (mut repaired, mut refused) = ([0; 3], [0; 3]);
    for (file, bytes) in &files {
        for (block, helper) in (0..bytes.len() / BLOCK_BYTES).flat_map(|block| [(block, 0), (block, 1), (block, 2)]) {
            let what = format!("block {block} of {}, helped by {}", file.display(), HELPERS[helper]);
            lose(file, block as u64);
            let lost = fs::read(file).unwrap();
            let mut opened = open(&dir);
            if let Err(StorageError::Damaged { .. }) = opened {
                let records = if helper > 0 { &all[..] } else { &[] };
                match DiskLog::repair_with_peers(&dir, LOG, None, &mut Peer { records, tells_newest: helper == 2 }) {
                    Ok(_) => repaired[helper] += 1,
                    Err(RepairError::Storage(StorageError::Io { .. })) => {
                        refused[helper] += 1;
                        assert!(fs::read(file).unwrap() == lost, "{what}: it was changed");
                        fs::write(file, bytes).unwrap(); // The block is readable again.
                    }
                    Err(error) => panic!("{what}: {error}"),
                }
                opened = open(&dir);
            }
            assert!(read_all(&opened.unwrap_or_else(|error| panic!("{what}: {error}"))) == all, "{what}");
            names().for_each(|file| fs::remove_file(file).unwrap());
            files.iter().for_each(|(file, bytes)| fs::write(file, bytes).unwrap());
        }
    }
    println!("closed: {is_closed}, with the help of {HELPERS:?}: {repaired:?} mended, {refused:?} refused");
    (repaired, refused)
}

#[test]
fn unreadable_block_loses_no_entry() {
    let (repaired, refused) = lose_each_block(false);
    assert!(repaired[0] > 0 && repaired[1] > repaired[0] + 3 && refused[1] > 0, "{repaired:?} {refused:?}");
    assert!(repaired[2] > repaired[1] && refused[2] < refused[1], "{repaired:?} {refused:?}");
}

#[test]
fn unreadable_end_of_a_closed_log_is_repaired_from_one_peer() {
    let (repaired, refused) = lose_each_block(true);
    assert!(repaired[1] > repaired[0] && refused[1] == 0, "{repaired:?} {refused:?}");
}

#[test]
fn unreadable_watermark_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = NodeDir::open(scratch.path(), "a").unwrap();
    drop(open(&dir).unwrap());
    let durable = scratch.path().join(LOG).join(WATERMARK_FILE);
    lose(&durable, 0);
    lose(&durable, 1);
    assert!(open(&dir).unwrap_err().is_unread());
    fs::remove_file(&durable).unwrap();
    symlink(&durable, &durable).unwrap();
    assert!(matches!(open(&dir), Err(StorageError::Io { .. })), "it is there, and can't be opened");
}
