//! Tests the two files with the node's `meta`: each can be repaired from the other, because an update returns only when
//! both contain it.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use replicator_storage::{Meta, NodeDir, NodeReport, StorageError};
use replicator_types::Incarnation;
use tempfile::TempDir;

use crate::scratch::{NODE, folder, is_damaged, lose};

const NAMES: [&str; 2] = ["meta", "meta.copy"];

fn open_dir(path: &Path) -> Result<NodeDir, StorageError> {
    loop {
        match NodeDir::open(path, NODE) {
            // Another test may be starting a process at this moment. Until that process executes its program, it holds
            // copies of all open files, including the released lock.
            Err(StorageError::Locked { pid, .. }) if pid == Some(std::process::id()) => std::thread::yield_now(),
            opened => return opened,
        }
    }
}

fn verify(path: &Path) -> NodeReport {
    loop {
        match NodeDir::verify(path) {
            Err(StorageError::Locked { pid, .. }) if pid == Some(std::process::id()) => std::thread::yield_now(),
            report => return report.unwrap(),
        }
    }
}

/// A closed folder with a vote and both files of `meta`.
fn closed() -> (TempDir, [PathBuf; 2], Meta) {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    dir.update(|meta| meta.vote = Some(vec![7; 40])).unwrap();
    let meta = (*dir.meta()).clone();
    drop(dir);
    let paths = NAMES.map(|name| scratch.path().join(name));
    (scratch, paths, meta)
}

/// Checks that the folder opens with the content `meta`, that opening repairs the number `repaired` of files, and that
/// both files are intact afterwards.
fn heals(path: &Path, meta: &Meta, repaired: usize, what: &str) {
    let verified = verify(path);
    assert_eq!(verified.damages().count(), repaired, "{what}: {verified:?}");
    let dir = open_dir(path).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(*dir.meta(), *meta, "{what}");
    assert_eq!(dir.repaired().len(), repaired, "{what}");
    drop(dir);
    assert!(verify(path).is_whole(), "{what}");
    let [one, other] = NAMES.map(|name| fs::read(path.join(name)).unwrap());
    assert!(one == other, "{what}");
}

#[test]
fn every_damage_to_one_meta_file_is_repaired_from_its_copy() {
    let (scratch, paths, meta) = closed();
    let (mut flips, mut cuts) = (0, 0);
    for path in &paths {
        for at in 0..fs::read(path).unwrap().len() {
            let mut flipped = fs::read(path).unwrap();
            flipped[at] ^= 1 << (at % 8);
            fs::write(path, flipped).unwrap();
            heals(scratch.path(), &meta, 1, &format!("byte {at} of {}", path.display()));
            flips += 1;
            let whole = fs::read(path).unwrap();
            fs::write(path, &whole[..at]).unwrap();
            heals(scratch.path(), &meta, 1, &format!("{} cut at {at}", path.display()));
            cuts += 1;
        }
        lose(path);
        heals(scratch.path(), &meta, 1, "the disk can't read one");
        fs::remove_file(path).unwrap();
        heals(scratch.path(), &meta, 1, "one is missing");
        fs::write(path, [&fs::read(path).unwrap()[..], &[0]].concat()).unwrap();
        heals(scratch.path(), &meta, 1, "a byte too many");
    }
    println!("meta: {flips} flips and {cuts} cuts, all found and mended");
    let verified = verify(scratch.path());
    assert_eq!(verified.repairs.len(), 100, "the last hundred are told of");
    assert!(verified.repairs[99].contains("meta.copy") && verified.repairs[99].contains("written again"));
    let flipped_at = 17;
    let mut flipped = fs::read(&paths[0]).unwrap();
    flipped[flipped_at] ^= 1;
    fs::write(&paths[0], flipped).unwrap();
    let verified = verify(scratch.path());
    let named = verified.damages().next();
    assert!(matches!(named, Some(StorageError::Damaged { offset: Some(17), .. })), "{named:?}");
}

#[test]
fn two_damaged_meta_files_are_refused() {
    let (scratch, paths, _) = closed();
    let whole = fs::read(&paths[0]).unwrap();
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        paths.iter().for_each(|path| fs::write(path, &flipped).unwrap());
        let opened = open_dir(scratch.path());
        assert!(is_damaged(&opened), "bit {bit}");
        assert_eq!(fs::read(&paths[0]).unwrap(), flipped, "what is refused is left as it is");
    }
    fs::remove_file(&paths[0]).unwrap();
    assert!(is_damaged(&open_dir(scratch.path())), "one damaged, one missing");
    for other in [&b"damaged"[..], &[]] {
        fs::write(&paths[0], other).unwrap();
        lose(&paths[1]);
        let error = open_dir(scratch.path()).unwrap_err();
        assert!(error.is_unread(), "the disk may yet read one: {error}");
    }
    lose(&paths[0]);
    assert!(open_dir(scratch.path()).unwrap_err().is_unread());
}

#[test]
fn interrupted_meta_update_is_completed_or_dropped() {
    let (scratch, paths, before) = closed();
    let old = fs::read(&paths[0]).unwrap();
    let dir = open_dir(scratch.path()).unwrap();
    dir.raise_incarnation().unwrap();
    let after = (*dir.meta()).clone();
    drop(dir);
    let new = fs::read(&paths[0]).unwrap();
    for one in [0, 1] {
        fs::write(&paths[one], &old).unwrap();
        fs::write(&paths[1 - one], &new).unwrap();
        heals(scratch.path(), &after, 0, "one has it");
        // Now the only file with the update is damaged. The update was never reported as durable, so it may be lost.
        fs::write(&paths[one], &old).unwrap();
        fs::write(&paths[1 - one], b"damaged").unwrap();
        heals(scratch.path(), &before, 1, "the one that has it is damaged");
    }
}

#[test]
fn stale_meta_file_is_detected_and_replaced() {
    let (scratch, paths, _) = closed();
    let old = fs::read(&paths[0]).unwrap();
    let dir = open_dir(scratch.path()).unwrap();
    for _ in 0..3 {
        dir.raise_incarnation().unwrap();
    }
    let after = (*dir.meta()).clone();
    assert_eq!(after.incarnation, Incarnation(3));
    drop(dir);
    for path in &paths {
        fs::write(path, &old).unwrap();
        heals(scratch.path(), &after, 1, "an older copy");
    }
}

#[test]
fn meta_file_of_another_disk_is_refused() {
    let (ours, paths, _) = closed();
    let (_theirs, their_paths, _) = closed();
    for one in [0, 1] {
        let whole = fs::read(&paths[one]).unwrap();
        fs::copy(&their_paths[one], &paths[one]).unwrap();
        let error = open_dir(ours.path()).unwrap_err();
        assert!(matches!(&error, StorageError::Damaged { what, .. } if what.contains("contradict")), "{error}");
        fs::write(&paths[one], whole).unwrap();
    }
}

/// The ceiling of a vote: both are numbers here, and the ceiling is the next multiple of ten.
fn ceiling(vote: u8) -> u8 {
    (vote / 10 + 1) * 10
}

fn save_vote(dir: &NodeDir, vote: u8) {
    dir.save_vote(vec![vote], vec![ceiling(vote)]).unwrap();
}

/// The files with votes as they are on the disk now.
type VoteFiles = [Option<Vec<u8>>; 3];
const VOTE_NAMES: [&str; 3] = ["vote", NAMES[0], NAMES[1]];

fn vote_files(path: &Path) -> VoteFiles {
    VOTE_NAMES.map(|name| fs::read(path.join(name)).ok())
}

/// Creates a folder with these files, as a crash leaves them.
fn crashed(files: &VoteFiles) -> TempDir {
    let scratch = folder();
    for (name, content) in VOTE_NAMES.iter().zip(files) {
        if let Some(content) = content {
            fs::write(scratch.path().join(name), content).unwrap();
        }
    }
    scratch
}

/// Returns the last vote of a folder in which a crash has left these files.
fn vote_after_crash(files: &VoteFiles) -> u8 {
    let scratch = crashed(files);
    open_dir(scratch.path()).unwrap().vote().unwrap()[0]
}

#[test]
fn last_vote_survives_crashes_and_clean_stops() {
    let scratch = folder();
    let mut last = None;
    for votes in [1..=3, 4..=4, 9..=12, 25..=25] {
        let dir = open_dir(scratch.path()).unwrap();
        assert_eq!(dir.vote(), last);
        for vote in votes {
            save_vote(&dir, vote);
            dir.raise_incarnation().unwrap();
            assert_eq!((dir.vote(), vote_after_crash(&vote_files(scratch.path()))), (Some(vec![vote]), vote));
            last = Some(vec![vote]);
        }
        assert_eq!(dir.meta().vote, Some(vec![ceiling(last.as_ref().unwrap()[0])]));
    }
    assert_eq!(open_dir(scratch.path()).unwrap().vote(), last);
}

#[test]
fn damaged_vote_is_replaced_by_its_ceiling() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    (1..=3).for_each(|vote| save_vote(&dir, vote));
    let whole = vote_files(scratch.path());
    let vote = whole[0].clone().unwrap();
    let with = |vote: Option<Vec<u8>>| vote_after_crash(&[vote, whole[1].clone(), whole[2].clone()]);
    let filled = vote.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for at in 0..filled {
        let mut flipped = vote.clone();
        flipped[at] ^= 1 << (at % 8);
        assert_eq!((with(Some(flipped)), with(Some(vote[..at].to_vec()))), (10, 10), "byte {at}");
    }
    assert_eq!((with(None), with(Some(vec![0; vote.len()])), with(Some(vote))), (10, 10, 3));
}

/// A vote with a new ceiling changes all three files, one after the other. Whatever a crash leaves, the disk doesn't
/// forget the vote before it, which was answered.
#[test]
fn crash_during_a_vote_forgets_no_earlier_one() {
    for (before, after) in [(3, 4), (9, 10), (9, 31)] {
        let scratch = folder();
        let dir = open_dir(scratch.path()).unwrap();
        save_vote(&dir, 1);
        save_vote(&dir, before);
        let old = vote_files(scratch.path());
        save_vote(&dir, after);
        let new = vote_files(scratch.path());
        // `meta` changes last, and its two files in any order.
        for changed in [[0, 0, 0], [1, 0, 0], [1, 1, 0], [1, 0, 1], [1, 1, 1]] {
            let files = [0, 1, 2].map(|file| if changed[file] == 1 { new[file].clone() } else { old[file].clone() });
            let found = vote_after_crash(&files);
            assert!([before, ceiling(before), after].contains(&found), "{before} and {after}, {changed:?}: {found}");
            let torn = vote_after_crash(&[Some(vec![7; 4096]), files[1].clone(), files[2].clone()]);
            assert!([ceiling(before), ceiling(after)].contains(&torn), "{before} and {after}, {changed:?}: {torn}");
        }
    }
}

#[test]
fn vote_in_meta_overrides_the_vote_file() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    save_vote(&dir, 3);
    // A recovery writes its vote to `meta`, and stored data directories may have their last vote there.
    dir.update(|meta| meta.vote = Some(vec![7])).unwrap();
    assert_eq!((dir.vote(), vote_after_crash(&vote_files(scratch.path()))), (Some(vec![7]), 7));
    save_vote(&dir, 8);
    assert_eq!(vote_after_crash(&vote_files(scratch.path())), 8);
}

/// After a failed fsync, the system may return a vote that the disk doesn't have.
#[test]
fn vote_found_at_a_start_is_written_again() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    save_vote(&dir, 3);
    let [on_disk, ..] = vote_files(scratch.path());
    save_vote(&dir, 4);
    let restarted = crashed(&vote_files(scratch.path()));
    let dir = open_dir(restarted.path()).unwrap();
    assert_eq!(dir.vote(), Some(vec![4]));
    fs::write(restarted.path().join("vote"), on_disk.unwrap()).unwrap();
    save_vote(&dir, 4);
    assert_eq!(vote_after_crash(&vote_files(restarted.path())), 4);
}

/// The files of `meta` were replaced, and then the disk had no space to make that durable. The next update must not use
/// their generation again: if a crash interrupted it, the two files would contradict each other.
#[test]
fn crash_after_an_update_without_space_leaves_no_contradiction() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    let twin = crashed(&vote_files(scratch.path()));
    open_dir(twin.path()).unwrap().raise_incarnation().unwrap();
    let [_, replaced, _] = vote_files(twin.path());
    for name in NAMES {
        fs::write(scratch.path().join(name), replaced.as_ref().unwrap()).unwrap();
    }
    symlink("/dev/full", scratch.path().join("meta.new")).unwrap();
    let error = dir.raise_incarnation().unwrap_err();
    assert!(matches!(error, StorageError::Full { .. }), "{error}");
    dir.update(|meta| meta.vote = Some(vec![7])).unwrap();
    let [_, meta, _] = vote_files(scratch.path());
    assert_eq!(vote_after_crash(&[None, meta, replaced]), 7);
}
