//! Tests a full disk: the log reports it early, waits, and continues by itself when there is space again.

use std::{
    env,
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

use replicator_storage::{DiskLog, DiskLogOptions, Log, LogCapacity, LogRecord, NodeDir, NodeKind, StorageError};
use replicator_types::{LogIndex, Position};
use rustix::{
    fs::{FallocateFlags, fallocate},
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use tempfile::TempDir;

use crate::scratch::{LOG, NODE, append, flush, folder, read_all};

const DIR: &str = "REPLICATOR_STORAGE_TEST_FULL";
const PATIENCE: Duration = Duration::from_secs(60);

fn sized(index: u64, bytes: usize) -> LogRecord {
    LogRecord { position: Position::new(1, index), payload: vec![index as u8; bytes - 41].into() }
}

fn kib(index: u64) -> LogRecord {
    sized(index, 1024)
}

fn open(path: &Path) -> DiskLog {
    let dir = NodeDir::open(path, NODE).unwrap();
    DiskLog::open(&dir, LOG, DiskLogOptions { reserve_bytes: 0, ..Default::default() }).unwrap().0
}

/// Limits all files of this process to 1.5 MiB, as if the disk were full. Call this after opening the log, because a
/// log adapts its segment size to such a limit when it is opened.
fn limit_files() {
    setrlimit(Resource::Fsize, Rlimit { current: Some(3 << 19), ..getrlimit(Resource::Fsize) }).unwrap();
}

/// Removes the limit, as if space had been freed.
fn unlimit_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Fsize);
    setrlimit(Resource::Fsize, Rlimit { current: maximum, maximum }).unwrap();
}

/// Waits until the log's capacity satisfies the condition `so`, which `what` describes.
fn wait_for(log: &DiskLog, what: &str, so: impl Fn(&LogCapacity) -> bool) -> LogCapacity {
    let begun = Instant::now();
    loop {
        let room = log.capacity();
        if so(&room) {
            return room;
        }
        assert!(begun.elapsed() < PATIENCE, "never {what}: {room:?}");
        thread::yield_now();
    }
}

fn append_later(log: &DiskLog, record: LogRecord) -> Receiver<Result<(), StorageError>> {
    let (done, wait) = mpsc::channel();
    log.append(vec![record], Box::new(move |result| done.send(result).unwrap())).unwrap();
    wait
}

/// Not a test by itself: runs in a child process whose files are limited to 1.5 MiB.
#[test]
#[ignore = "runs as the child process of another test"]
fn child_fills_its_disk() {
    let path = env::var_os(DIR).expect("the parent test names a folder");
    let log = open(&PathBuf::from(path));
    limit_files();
    // The first segment has 1 MiB. The second one would have 2 MiB, which is more than the limit for files.
    append(&log, (0..500).map(kib).collect());
    assert!(log.capacity().open);
    append(&log, (500..600).map(kib).collect());
    let room = wait_for(&log, "without room", |room| !room.open);
    assert!(!room.stalled && room.reserved_bytes > 300 << 10, "so much is left for what is in flight: {room:?}");
    // When the first segment is full, the log continues in smaller segments than usual.
    append(&log, (600..1500).map(kib).collect());
    assert!(!log.capacity().open);
    // Append a record that fits into no segment, because the size of files is limited.
    let waiting = append_later(&log, sized(1500, 2 << 20));
    let after = append_later(&log, kib(1501));
    wait_for(&log, "stalled", |room| room.stalled && !room.open);
    assert_eq!(read_all(&log).len(), 1502, "reads go on");
    assert_eq!(log.ends().durable.map(|durable| durable.index.0), Some(1499));
    assert!(waiting.try_recv().is_err() && after.try_recv().is_err(), "nobody was told");
    unlimit_files();
    for wait in [waiting, after] {
        wait.recv_timeout(PATIENCE).unwrap().unwrap();
    }
    let room = wait_for(&log, "with room again", |room| room.open);
    assert!(!room.stalled);
    append(&log, (1502..4000).map(kib).collect());
    println!("it went on");
}

/// Not a test by itself: a child process can't write to a part of a segment that exists already, as on a file system
/// that writes changed blocks to a new place. The batch is larger than one write, so that a part of it is durable.
#[test]
#[ignore = "runs as the child process of another test"]
fn child_lacks_space_for_existing_blocks() {
    let path = env::var_os(DIR).expect("the parent test names a folder");
    let log = open(&PathBuf::from(path));
    append(&log, (0..3).map(|index| sized(index, 300 << 10)).collect());
    wait_for(&log, "with a second segment", |room| room.reserved_bytes > 2 << 20);
    limit_files();
    let (done, wait) = mpsc::channel();
    let batch = (3..9).map(|index| sized(index, 300 << 10)).collect();
    log.append(batch, Box::new(move |result| done.send(result).unwrap())).unwrap();
    wait_for(&log, "stalled", |room| room.stalled && !room.open);
    assert_eq!(log.ends().durable, Some(Position::new(1, 2)));
    assert!(wait.try_recv().is_err(), "nobody was told");
    unlimit_files();
    wait.recv_timeout(PATIENCE).unwrap().unwrap();
    assert!(!log.capacity().stalled);
    append(&log, (9..12).map(|index| sized(index, 300 << 10)).collect());
    println!("it wrote them again");
}

/// Not a test by itself: a child process closes its log while the log waits for space.
#[test]
#[ignore = "runs as the child process of another test"]
fn child_closes_its_log_on_a_full_disk() {
    let path = env::var_os(DIR).expect("the parent test names a folder");
    let log = open(&PathBuf::from(path));
    limit_files();
    append(&log, (0..600).map(kib).collect());
    let waiting = append_later(&log, sized(600, 2 << 20));
    wait_for(&log, "stalled", |room| room.stalled);
    // Memory for waiting records is limited. When it is used up, appends are refused, but the log doesn't fail.
    let mut next = 601;
    let error = loop {
        match log.append(vec![sized(next, 8 << 20)], Box::new(|_| ())) {
            Ok(()) => next += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, StorageError::Full { .. }), "{error}");
    assert!((8..10).contains(&(next - 601)), "64 MiB: {next}");
    drop(log);
    let error = waiting.recv_timeout(PATIENCE).unwrap().unwrap_err();
    assert!(
        matches!(error, StorageError::Failed { .. }) && error.to_string().contains("waited for free space"),
        "{error}"
    );
    println!("it was closed");
}

/// Not a test by itself: a child process stores a module that is too large for its disk.
#[test]
#[ignore = "runs as the child process of another test"]
fn child_stores_a_module_on_a_full_disk() {
    let path = env::var_os(DIR).expect("the parent test names a folder");
    let path = PathBuf::from(path);
    let modules = NodeDir::open(&path, NODE).unwrap().modules().unwrap();
    limit_files();
    let large = vec![7; 2 << 20];
    let error = modules.put(&large).unwrap_err();
    assert!(matches!(error, StorageError::Full { needed: 2_097_152, .. }) && !error.is_failed_fsync(), "{error}");
    assert_eq!(fs::read_dir(path.join("modules")).unwrap().count(), 0, "what was written takes no room");
    let small = modules.put(b"small").unwrap();
    assert_eq!(modules.list().unwrap(), [small]);
    println!("it goes on without it");
}

/// Runs one of the tests above in a child process.
fn limited(path: &Path, test: &str) -> String {
    // Ignores the signal SIGXFSZ, so that writes beyond the limit fail with an error.
    let script = format!("trap '' XFSZ; exec \"$0\" full::{test} --exact --ignored --nocapture");
    let output =
        Command::new("sh").args(["-c", &script]).arg(env::current_exe().unwrap()).env(DIR, path).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
fn module_that_does_not_fit_the_disk_is_refused_and_removed() {
    let folder = folder();
    assert!(limited(folder.path(), "child_stores_a_module_on_a_full_disk").contains("it goes on without it"));
}

#[test]
fn log_on_a_full_disk_resumes_when_space_is_freed() {
    let scratch = folder();
    let text = limited(scratch.path(), "child_fills_its_disk");
    assert!(text.contains("it went on"), "{text}");
    let log = open(scratch.path());
    let found = read_all(&log);
    assert_eq!(found.len(), 4000);
    assert!(found.iter().zip(0..).all(|(found, index)| index == 1500 || *found == kib(index)));
}

#[test]
fn batch_without_space_for_existing_blocks_is_written_again() {
    let scratch = folder();
    let text = limited(scratch.path(), "child_lacks_space_for_existing_blocks");
    assert!(text.contains("it wrote them again"), "{text}");
    let found = read_all(&open(scratch.path()));
    assert!(found == (0..12).map(|index| sized(index, 300 << 10)).collect::<Vec<_>>(), "{} entries", found.len());
}

#[test]
fn log_closed_on_a_full_disk_keeps_all_durable_entries() {
    let scratch = folder();
    let text = limited(scratch.path(), "child_closes_its_log_on_a_full_disk");
    assert!(text.contains("it was closed"), "{text}");
    let log = open(scratch.path());
    assert_eq!(read_all(&log), (0..600).map(kib).collect::<Vec<_>>());
    append(&log, (600..3000).map(kib).collect());
}

/// A small disk in memory, mounted on this folder and unmounted on drop.
struct SmallDisk(TempDir);

impl SmallDisk {
    /// Mounts a disk of this size (tmpfs).
    fn mount(mebibytes: u32) -> Self {
        let size = format!("size={mebibytes}m");
        Self::mount_with(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]))
    }

    /// Mounts a disk with btrfs, which writes each changed block to a new place.
    fn mount_btrfs(mebibytes: u64) -> Self {
        let image = folder();
        let file = image.path().join("image");
        File::create(&file).unwrap().set_len(mebibytes << 20).unwrap();
        let path = env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
        let made = Command::new("mkfs.btrfs").arg("-q").arg(&file).env("PATH", path).output();
        assert!(made.as_ref().is_ok_and(|output| output.status.success()), "mkfs.btrfs: {made:?}");
        // The mounted disk keeps the deleted image.
        Self::mount_with(Command::new("mount").args(["-o", "loop"]).arg(&file))
    }

    fn mount_with(command: &mut Command) -> Self {
        let scratch = folder();
        let mounted = command.arg(scratch.path()).output().unwrap();
        assert!(mounted.status.success(), "{mounted:?}");
        Self(scratch)
    }

    /// Fills the disk to its last block with files in a folder.
    fn fill(&self) {
        let hog = self.0.path().join("hog");
        fs::create_dir_all(&hog).unwrap();
        let mut next = fs::read_dir(&hog).unwrap().count();
        for bytes in (12..=26).rev().map(|bits| 1 << bits) {
            loop {
                let path = hog.join(next.to_string());
                let file = File::create(&path).unwrap();
                if fallocate(&file, FallocateFlags::empty(), 0, bytes).is_err() {
                    fs::remove_file(path).unwrap();
                    break;
                }
                next += 1;
            }
        }
    }

    /// Frees what [`Self::fill`] has taken.
    fn free(&self) {
        fs::remove_dir_all(self.0.path().join("hog")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

#[test]
#[ignore = "needs root: make test-all"]
fn filling_and_freeing_a_small_disk_loses_no_entry() {
    let disk = SmallDisk::mount(16);
    let path = disk.0.path().to_owned();
    let dir = NodeDir::open(path.join(NODE), NODE).unwrap();
    let options = || DiskLogOptions {
        segment_bytes_max: 1 << 20,
        reserve_bytes: 3 << 20,
        cache_bytes_max: 0,
        ..Default::default()
    };
    let (log, _) = DiskLog::open(&dir, LOG, options()).unwrap();
    fs::write(path.join("other"), vec![1; 6 << 20]).unwrap();
    let mut next = 0;
    let mut entry = || {
        next += 1;
        sized(next - 1, 64 << 10)
    };
    while log.capacity().open {
        append(&log, vec![entry()]);
    }
    // Simulate the appends that were in flight when the log refused new ones. They use only two thirds of the reserve.
    // The rest is for segment headers, and for space at the end of segments that is too small for an entry.
    for _ in 0..32 {
        append(&log, vec![entry()]);
    }
    let mut hog = File::create(path.join("hog")).unwrap();
    while hog.write_all(&[1; 4096]).is_ok() {}
    let waiting: Vec<_> = (0..48).map(|_| append_later(&log, entry())).collect();
    wait_for(&log, "stalled", |room| room.stalled && !room.open);
    let so_far = log.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX).unwrap();
    assert!(so_far.iter().zip(0..).all(|(found, index)| *found == sized(index, 64 << 10)));
    drop(hog);
    fs::remove_file(path.join("hog")).unwrap();
    fs::remove_file(path.join("other")).unwrap();
    for wait in waiting {
        wait.recv_timeout(PATIENCE).unwrap().unwrap();
    }
    // On a full disk, purging old entries is the way to free space for new ones.
    let last = log.ends().last.unwrap();
    log.purge_through(Position::new(1, last.index.0 - 16)).unwrap();
    flush(&log);
    wait_for(&log, "open after a purge", |room| room.open);
    for _ in 0..16 {
        append(&log, vec![entry()]);
    }
    drop(log);
    let (log, report) = DiskLog::open(&dir, LOG, options()).unwrap();
    assert_eq!((read_all(&log).len(), report.torn_tail), (32, None));
}

#[test]
#[ignore = "needs root: make test-all"]
fn votes_are_stored_on_a_full_disk_while_the_log_waits() {
    // The log tries to get the space that was reserved for votes, and may not have it.
    let disk = SmallDisk::mount(8);
    let dir = NodeDir::open(disk.0.path().join(NODE), NODE).unwrap();
    dir.reserve_disk_space().unwrap();
    let options = DiskLogOptions { segment_bytes_max: 1 << 20, reserve_bytes: 0, ..Default::default() };
    let (log, _) = DiskLog::open(&dir, LOG, options).unwrap();
    disk.fill();
    fs::remove_file(dir.path().join("spare")).unwrap();
    let waiting: Vec<_> = (0..48).map(|index| append_later(&log, sized(index, 64 << 10))).collect();
    wait_for(&log, "stalled", |room| room.stalled);
    for start in 1..=100 {
        assert_eq!(dir.raise_incarnation().unwrap().0, start);
    }
    disk.free();
    for wait in waiting {
        wait.recv_timeout(PATIENCE).unwrap().unwrap();
    }
    assert_eq!(read_all(&log).len(), 48);
}

#[test]
#[ignore = "needs root: make test-all"]
fn full_btrfs_is_no_damage_and_loses_no_entry() {
    let disk = SmallDisk::mount_btrfs(256);
    let dir = NodeDir::open(disk.0.path().join(NODE), NODE).unwrap();
    dir.reserve_disk_space().unwrap();
    let (log, _) = DiskLog::open(&dir, LOG, DiskLogOptions::default()).unwrap();
    append(&log, (0..300).map(kib).collect());
    disk.fill();
    let mut waiting = Vec::new();
    // There is room in the segment, and none on the disk for a changed block.
    while !log.capacity().stalled {
        let next = 300 + waiting.len() as u64;
        assert!(next < 100_000, "the disk is never full");
        waiting.push(append_later(&log, kib(next)));
    }
    for start in 1..=20 {
        assert_eq!(dir.raise_incarnation().unwrap().0, start);
    }
    disk.free();
    for wait in &waiting {
        wait.recv_timeout(PATIENCE).unwrap().unwrap();
    }
    drop(log);
    let (log, report) = DiskLog::open(&dir, LOG, DiskLogOptions::default()).unwrap();
    assert_eq!((read_all(&log).len(), report.torn_tail), (300 + waiting.len(), None));
}

#[test]
#[ignore = "needs root: make test-all"]
fn reserved_space_allows_a_start_on_a_full_disk() {
    let disk = SmallDisk::mount(8);
    let dir = NodeDir::open(disk.0.path().join(NODE), NODE).unwrap();
    let spare = dir.path().join("spare");
    dir.reserve_disk_space().unwrap();
    for start in 1..=100 {
        disk.fill(); // takes whatever the start before has left
        let _reader = (start % 2 == 0).then(|| File::open(&spare).unwrap());
        assert_eq!(dir.raise_incarnation().unwrap().0, start);
    }
    drop(dir);
    let dir = NodeDir::open(disk.0.path().join(NODE), NODE).unwrap();
    assert_eq!(dir.meta().incarnation.0, 100);
    // Without the reserve nothing changes, and a running node waits for space.
    fs::remove_file(&spare).unwrap();
    disk.fill();
    let error = dir.raise_incarnation().unwrap_err();
    assert!(matches!(&error, StorageError::Full { .. }), "{error}");
    thread::scope(|scope| {
        let waiting = scope.spawn(|| dir.update_when_possible(|meta| meta.mode = Some(NodeKind::Chain)));
        assert_eq!(dir.meta().mode, None);
        disk.free();
        waiting.join().unwrap().unwrap();
    });
    assert_eq!((dir.raise_incarnation().unwrap().0, dir.meta().mode), (101, Some(NodeKind::Chain)));
    dir.reserve_disk_space().unwrap();
    assert_eq!(fs::metadata(spare).unwrap().len(), 256 << 10);
}
