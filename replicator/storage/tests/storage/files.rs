//! Tests the node's folder, its lock, `meta` and the modules.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::Command,
};

use replicator_storage::{KnownDisk, Log, NodeDir, NodeKind, StorageError};
use replicator_types::{ClusterId, DiskId, Epoch, Incarnation, Lineage, LogIndex};

use crate::scratch::{NODE, append, folder, is_damaged, lose, open, read_all, records};

fn open_dir(path: &Path) -> Result<NodeDir, StorageError> {
    NodeDir::open(path, NODE)
}

#[test]
fn new_folder_keeps_its_identity() {
    let scratch = folder();
    let path = scratch.path().join("data/a");
    let dir = open_dir(&path).unwrap();
    assert!(dir.created());
    let disk = dir.meta().disk;
    let peer = KnownDisk { incarnation: Incarnation(7), start: 5, durable: LogIndex(99) };
    dir.update(|meta| {
        meta.cluster = Some((ClusterId([3; 16]), Lineage(5)));
        meta.mode = Some(NodeKind::Chain);
        meta.vote = Some(vec![1, 2, 3]);
        meta.sealed_epoch = Some(Epoch(4));
        meta.seal_attempt = Some((Epoch(4), 2));
        meta.peers.insert(DiskId(8), peer);
    })
    .unwrap();
    let written = dir.meta();
    assert_eq!(dir.raise_incarnation().unwrap(), Incarnation(1));
    drop(dir);
    let dir = open_dir(&path).unwrap();
    assert!(!dir.created());
    assert_eq!(dir.raise_incarnation().unwrap(), Incarnation(2));
    let mut found = (*dir.meta()).clone();
    found.incarnation = written.incarnation;
    assert_eq!(found, *written);
    assert_eq!(found.disk, disk);
    assert!(open(&dir).unwrap().0.capacity().free_bytes > 0);
}

#[test]
fn second_process_is_refused_with_the_id_of_the_first() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    let error = open_dir(scratch.path()).unwrap_err();
    assert!(matches!(error, StorageError::Locked { pid: Some(pid), .. } if pid == std::process::id()), "{error}");
    assert!(matches!(NodeDir::set_aside(scratch.path()), Err(StorageError::Locked { .. })));
    let (log, _) = open(&dir).unwrap();
    drop(dir);
    assert!(open_dir(scratch.path()).is_err(), "an open log holds the lock too");
    drop(log);
    open_dir(scratch.path()).unwrap();
}

#[test]
fn folder_of_another_node_is_refused() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    drop(dir);
    let error = NodeDir::open(scratch.path(), "b").unwrap_err();
    assert!(matches!(error, StorageError::NotOurs { .. }), "{error}");
}

#[test]
fn folder_without_a_meta_file_must_be_empty() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    open(&dir).unwrap();
    drop(dir);
    for name in ["meta", "meta.copy"] {
        fs::rename(scratch.path().join(name), scratch.path().join(format!("{name}.new"))).unwrap();
    }
    assert!(is_damaged(&open_dir(scratch.path())));
    fs::remove_dir_all(scratch.path().join("log")).unwrap();
    assert!(open_dir(scratch.path()).unwrap().created(), "a meta that was never renamed was never promised");
}

#[test]
fn setting_a_folder_aside_deletes_nothing() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    let disk = dir.meta().disk;
    let (log, _) = open(&dir).unwrap();
    append(&log, records(1, 0..20));
    drop((log, dir));
    let first = NodeDir::set_aside(scratch.path()).unwrap().unwrap();
    assert_eq!(first, scratch.path().join("set-aside-1"));
    assert_eq!(NodeDir::set_aside(scratch.path()).unwrap(), None);
    let dir = open_dir(scratch.path()).unwrap();
    assert!(dir.created());
    assert_ne!(dir.meta().disk, disk);
    drop(dir);
    assert_eq!(NodeDir::set_aside(scratch.path()).unwrap(), Some(scratch.path().join("set-aside-2")));
    let old = open_dir(&first).unwrap();
    assert_eq!(old.meta().disk, disk);
    assert_eq!(read_all(&open(&old).unwrap().0), records(1, 0..20));
}

#[test]
fn code_cache_of_the_container_image_leaves_a_folder_blank() {
    let mut image = include_str!("../../../package/Containerfile").lines();
    let cache = image.find_map(|line| line.strip_prefix("ENV XDG_CACHE_HOME=/data/")).expect("it is on the volume");
    let scratch = folder();
    let cache = scratch.path().join(cache).join("replicator");
    fs::create_dir_all(&cache).unwrap();
    assert!(open_dir(scratch.path()).unwrap().created());
    assert!(NodeDir::verify(scratch.path()).unwrap().is_whole());
    assert!(NodeDir::set_aside(scratch.path()).unwrap().is_some());
    assert!(cache.is_dir(), "a node that rejoins keeps its compiled modules");
    NodeDir::open_for_restore(scratch.path(), NODE, |_| vec![1]).unwrap();
}

#[test]
fn all_files_are_private_to_their_owner() {
    let scratch = folder();
    let path = scratch.path().join(NODE);
    let dir = open_dir(&path).unwrap();
    dir.modules().unwrap().put(b"module").unwrap();
    open(&dir).unwrap();
    let mut folders = vec![path];
    let mut seen = 0;
    while let Some(folder) = folders.pop() {
        assert_eq!(fs::metadata(&folder).unwrap().permissions().mode() & 0o777, 0o700, "{}", folder.display());
        for entry in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap()) {
            if entry.file_type().unwrap().is_dir() {
                folders.push(entry.path());
            } else {
                seen += 1;
                assert_eq!(entry.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{}", entry.path().display());
            }
        }
    }
    assert!(seen >= 5, "lock, meta, a module, the watermark, a segment");
}

#[test]
#[should_panic(expected = "sealed epoch")]
fn sealed_epoch_never_decreases() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    dir.update(|meta| meta.sealed_epoch = Some(Epoch(4))).unwrap();
    let _ = dir.update(|meta| meta.sealed_epoch = Some(Epoch(3)));
}

#[test]
fn failed_write_of_the_meta_file_is_permanent() {
    let scratch = folder();
    let path = scratch.path().join(NODE);
    let dir = open_dir(&path).unwrap();
    let before = dir.meta();
    let blocked = path.join("meta.new");
    fs::create_dir(&blocked).unwrap();
    assert!(matches!(dir.update(|meta| meta.mode = Some(NodeKind::Chain)), Err(StorageError::Io { .. })));
    fs::remove_dir(&blocked).unwrap();
    assert!(matches!(dir.raise_incarnation(), Err(StorageError::Failed { .. })));
    assert_eq!(dir.meta(), before);
}

#[test]
fn modules_are_stored_by_their_hash() {
    let scratch = folder();
    let modules = open_dir(scratch.path()).unwrap().modules().unwrap();
    let one = modules.put(b"one").unwrap();
    let two = modules.put(b"two").unwrap();
    assert_eq!(modules.put(b"one").unwrap(), one);
    let mut both = vec![one, two];
    both.sort();
    assert_eq!(modules.list().unwrap(), both);
    assert_eq!(modules.get(one).unwrap().as_deref(), Some(&b"one"[..]));
    assert_eq!(modules.bytes(one).unwrap(), Some(3));
    modules.remove(one).unwrap();
    modules.remove(one).unwrap();
    assert_eq!(modules.get(one).unwrap(), None);
    assert_eq!(modules.bytes(one).unwrap(), None);
    assert_eq!(modules.list().unwrap(), [two]);
}

#[test]
fn damaged_module_is_detected_and_repaired_by_storing_it_again() {
    let scratch = folder();
    let modules = open_dir(scratch.path()).unwrap().modules().unwrap();
    let bytes: Vec<u8> = (0..=255).collect();
    let hash = modules.put(&bytes).unwrap();
    let path = scratch.path().join(format!("modules/{hash}.wasm"));
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, flipped).unwrap();
        assert!(is_damaged(&modules.get(hash)), "bit {bit}");
    }
    for size in 0..bytes.len() {
        fs::write(&path, &bytes[..size]).unwrap();
        assert!(is_damaged(&modules.get(hash)), "cut at {size}");
    }
    modules.put(&bytes).unwrap();
    assert_eq!(modules.get(hash).unwrap().unwrap(), bytes);
    lose(&path);
    assert!(is_damaged(&modules.get(hash)), "the disk can't read it");
    modules.put(&bytes).unwrap();
    assert_eq!(modules.get(hash).unwrap().unwrap(), bytes);
    println!("module: {} flips and {} cuts, all found", bytes.len() * 8, bytes.len());
}

#[test]
fn partly_written_modules_are_removed_and_other_files_kept() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    dir.modules().unwrap();
    let half = scratch.path().join("modules/00.wasm.new");
    fs::write(&half, b"half").unwrap();
    let modules = dir.modules().unwrap();
    assert!(!half.exists());
    let module = modules.put(b"a module").unwrap();
    fs::write(scratch.path().join("modules/chat.wasm"), b"?").unwrap();
    assert_eq!(modules.list().unwrap(), [module]);
}

#[test]
fn two_logs_share_one_folder() {
    let scratch = folder();
    let dir = open_dir(scratch.path()).unwrap();
    let (one, _) = replicator_storage::DiskLog::open(&dir, "log", crate::scratch::small()).unwrap();
    let (two, _) = replicator_storage::DiskLog::open(&dir, "group", crate::scratch::small()).unwrap();
    append(&one, records(1, 0..3));
    append(&two, records(2, 0..5));
    assert_eq!(one.ends().last, Some(records(1, 2..3)[0].position));
    assert_eq!(read_all(&two), records(2, 0..5));
}

#[test]
fn folder_with_other_files_is_refused_and_unchanged() {
    let scratch = folder();
    let path = scratch.path().join("home");
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    for n in 0..10 {
        fs::write(path.join(format!("letter-{n}")), "dear").unwrap();
    }
    for refused in [NodeDir::open(&path, "n1").map(drop), NodeDir::set_aside(&path).map(drop)] {
        let error = refused.unwrap_err();
        assert!(matches!(error, StorageError::Foreign { .. }), "{error}");
        assert!(error.to_string().contains("letter-0, letter-1") && error.to_string().contains("2 more"), "{error}");
    }
    let names = fs::read_dir(&path).unwrap().count();
    let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    assert_eq!((names, mode), (10, 0o755), "the folder was touched");
    for error in [NodeDir::verify(&path).map(drop), NodeDir::dump(&path, "log", LogIndex(0)).map(drop)] {
        let error = error.unwrap_err();
        assert!(matches!(error, StorageError::NoNode { .. }), "{error}");
    }
}

/// Environment variable with the path of the shared folder. Set in the child process that the next test starts.
const SHARED_FOLDER: &str = "REPLICATOR_TEST_SHARED_FOLDER";

/// Kubernetes mounts a volume with `fsGroup` like this: the folder belongs to root, and the container's group may write
/// to it.
#[test]
#[ignore = "needs root: make test-all"]
fn group_writable_folder_of_another_owner_is_accepted() {
    if let Some(path) = std::env::var_os(SHARED_FOLDER) {
        assert!(fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).is_err(), "it is somebody else's");
        let dir = NodeDir::open(&path, "n1").unwrap();
        assert_eq!(dir.raise_incarnation().unwrap().0, 1);
        return;
    }
    const NOBODY: u32 = 65_534;
    const GROUP: u32 = 4_242;
    let scratch = folder();
    let path = scratch.path().join("volume");
    fs::create_dir(&path).unwrap();
    std::os::unix::fs::chown(&path, Some(0), Some(GROUP)).unwrap();
    for (dir, mode) in [(scratch.path(), 0o755), (&path, 0o2770)] {
        fs::set_permissions(dir, fs::Permissions::from_mode(mode)).unwrap();
    }
    let name = std::thread::current().name().map(str::to_owned).unwrap();
    let mut other = Command::new("/proc/self/exe"); // The other user may have no access to the program's folder.
    other.args(["--exact", &name, "--ignored", "--nocapture"]).env(SHARED_FOLDER, &path).uid(NOBODY).gid(GROUP);
    let output = other.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("1 passed"), "{said}{}", String::from_utf8_lossy(&output.stderr));
}
