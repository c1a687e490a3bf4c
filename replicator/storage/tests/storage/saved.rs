//! Tests saved snapshots. Every flipped bit, truncation and added byte must be found, with its place. The file is
//! written completely or not at all.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use replicator_storage::{
    ImageInfo, ImagePiece, ImageStoreOptions, NodeDir, SavedOrigin, SavedSnapshot, SavedSnapshotHead,
    SavedSnapshotSource, SavedSnapshotWriter, StorageError,
};
use replicator_types::{LogIndex, ModuleHash};
use sha2::{Digest, Sha256};

use crate::{
    images::{CHUNK, image, info, read, store},
    scratch::{NODE, folder},
};

const MODULE: &[u8] = b"a module of some bytes";
const BYTES: usize = 2 * CHUNK + 500;

/// Creates a folder with images at indexes 1 and 2, and their module.
fn saved_from(path: &Path) {
    let store = store(path);
    for index in [1, 2] {
        let info = ImageInfo { module: ModuleHash(Sha256::digest(MODULE).into()), ..info(index) };
        let mut writer = store.begin(info).unwrap();
        std::io::Write::write_all(&mut writer, &image(index, BYTES)).unwrap();
        writer.finish().unwrap();
    }
    drop(store);
    let dir = NodeDir::open(path, NODE).unwrap();
    dir.modules().unwrap().put(MODULE).unwrap();
}

fn source(path: &Path, index: Option<u64>) -> Result<Option<SavedSnapshotSource>, StorageError> {
    NodeDir::saved(path, index.map(LogIndex), "0.0.1", 77)
}

/// Writes the saved snapshot to the file `to`, in pieces of up to `piece` bytes.
fn write(
    source: &SavedSnapshotSource,
    to: &Path,
    piece: usize,
    replace: bool,
) -> Result<SavedSnapshotHead, StorageError> {
    let mut writer = SavedSnapshotWriter::begin(to, replace)?;
    while writer.written() < source.bytes() {
        writer.take(&source.read_at(writer.written(), piece)?)?;
    }
    writer.finish()
}

/// Creates a saved snapshot that is alone in its folder, and returns the folder and the file.
fn saved() -> (tempfile::TempDir, PathBuf) {
    let (node, scratch) = (folder(), folder());
    saved_from(node.path());
    let path = scratch.path().join("saved");
    write(&source(node.path(), None).unwrap().unwrap(), &path, 1 << 20, false).unwrap();
    (scratch, path)
}

fn refusal(path: &Path) -> Option<StorageError> {
    SavedSnapshot::open(path).and_then(|saved| saved.verify()).err()
}

#[test]
fn saved_snapshot_round_trips_with_any_piece_size() {
    let (node, scratch) = (folder(), folder());
    saved_from(node.path());
    let newest = source(node.path(), None).unwrap().unwrap();
    assert_eq!(newest.manifest().position().index, LogIndex(2));
    let path = scratch.path().join("saved");
    let head = write(&newest, &path, 1 << 20, false).unwrap();
    let whole = fs::read(&path).unwrap();
    assert_eq!(whole.len() as u64, newest.bytes());
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600, "others can read it");
    for piece in [1, 7, CHUNK, whole.len() - 1] {
        write(&newest, &path, piece, true).unwrap();
        assert!(fs::read(&path).unwrap() == whole, "in pieces of {piece}");
    }
    assert!(source(node.path(), Some(3)).unwrap().is_none());
    let older = source(node.path(), Some(1)).unwrap().unwrap();
    assert_eq!(older.manifest().position().index, LogIndex(1));

    let saved = SavedSnapshot::open(&path).unwrap();
    saved.verify().unwrap();
    assert_eq!(saved.head(), &head);
    let origin = SavedOrigin { node: NODE.into(), mode: String::new(), program: "0.0.1".into(), saved_us: 77 };
    assert_eq!((&head.origin, head.modules.len()), (&origin, 1));
    assert_eq!(saved.modules().unwrap(), [Bytes::from_static(MODULE)]);
    assert!(read(saved.image().unwrap()).unwrap() == image(2, BYTES));
    // A node of another cluster can receive the saved image as if a peer had sent it.
    let other = folder();
    let store = store(other.path());
    let mut manifest = head.manifest.clone();
    manifest.info.cluster.0 = [9; 16];
    let mut receiver = store.receive(manifest.clone()).unwrap();
    receiver.take(&saved.data_file().unwrap().read_at(0, usize::MAX).unwrap()).unwrap();
    assert_eq!(receiver.finish().unwrap(), manifest);
    store.verify(manifest.position()).unwrap();
}

#[test]
fn previous_module_is_saved_too() {
    let node = folder();
    let dir = NodeDir::open(node.path(), NODE).unwrap();
    let modules = dir.modules().unwrap();
    let [first, previous, active, uploaded] =
        [&b"first"[..], b"previous", MODULE, b"uploaded"].map(|module| modules.put(module).unwrap());
    // The beginning of an image, as `docs/formats.md` specifies it: a section with the module history, and another one
    // with the module's memory.
    let history = [first, previous, active].map(|module| module.0).concat();
    let length = (history.len() as u32).to_le_bytes();
    let image = [&b"RPLIMAG\x02\x01"[..], &length, &history, &uploaded.0, &first.0].concat();
    let store = dir.snapshots("snapshots", ImageStoreOptions::default()).unwrap();
    let mut writer = store.begin(ImageInfo { module: active, ..info(1) }).unwrap();
    std::io::Write::write_all(&mut writer, &image).unwrap();
    writer.finish().unwrap();
    drop((store, modules, dir));
    let saved = loop {
        match source(node.path(), None) {
            Err(StorageError::Locked { .. }) => std::thread::yield_now(),
            saved => break saved.unwrap().unwrap(),
        }
    };
    let path = node.path().join("saved");
    let head = write(&saved, &path, 1 << 20, false).unwrap();
    assert_eq!(head.modules.iter().map(|module| module.hash).collect::<Vec<_>>(), [active, previous]);
}

#[test]
fn saved_snapshot_has_the_documented_layout() {
    let (_scratch, path) = saved();
    let bytes = fs::read(&path).unwrap();
    assert_eq!(bytes[..8], *b"RPLSAVE\n");
    let body = u32::from_be_bytes(*bytes[8..].first_chunk().unwrap()) as usize;
    assert_eq!(bytes[12], 1, "the version");
    let seal = Sha256::digest(&bytes[..12 + body]);
    assert_eq!(bytes[12 + body..][..32], seal[..]);
    let modules_at = 12 + body + 32;
    assert_eq!(&bytes[modules_at..][..MODULE.len()], MODULE);
    assert_eq!(bytes[modules_at + MODULE.len()..][..8], *b"RPLIMAG\x01");
}

#[test]
fn every_flipped_bit_of_a_saved_snapshot_is_detected_near_its_offset() {
    let (_scratch, path) = saved();
    let bytes = fs::read(&path).unwrap();
    let file = OpenOptions::new().write(true).open(&path).unwrap();
    let head = 12 + u32::from_be_bytes(*bytes[8..].first_chunk().unwrap()) as usize + 32;
    let data = head + MODULE.len();
    for bit in 0..bytes.len() * 8 {
        let at = bit / 8;
        file.write_all_at(&[bytes[at] ^ 1 << (bit % 8)], at as u64).unwrap();
        let refused = refusal(&path).unwrap_or_else(|| panic!("bit {bit} was taken"));
        let StorageError::DamagedSave { path: named, offset: Some(offset), .. } = &refused else {
            panic!("bit {bit}: {refused:?}")
        };
        assert_eq!(*named, path);
        // The reported offset is that of the damaged part: the head, the module or a chunk. A damaged length may look
        // like a truncated file.
        let offset = usize::try_from(*offset).unwrap();
        let near = match at {
            8..12 => true,
            _ if at < head => offset == 0,
            _ if at < data => offset == head,
            _ => offset >= data && offset <= at && at - offset < CHUNK + 64,
        };
        assert!(near, "bit {bit} of byte {at} is found at {offset}");
        file.write_all_at(&bytes[at..][..1], at as u64).unwrap();
    }
    assert!(refusal(&path).is_none());
    println!("saved snapshot: {} bits flipped, all found", bytes.len() * 8);
}

#[test]
fn every_truncation_and_trailing_byte_of_a_saved_snapshot_is_detected() {
    let (_scratch, path) = saved();
    let bytes = fs::read(&path).unwrap();
    for size in 0..bytes.len() {
        fs::write(&path, &bytes[..size]).unwrap();
        let refused = refusal(&path);
        assert!(
            matches!(refused, Some(StorageError::DamagedSave { offset: Some(offset), .. }) if offset == size as u64),
            "cut at {size}: {refused:?}"
        );
    }
    fs::write(&path, [&bytes[..], &[0]].concat()).unwrap();
    let refused = refusal(&path).unwrap();
    assert!(
        matches!(refused, StorageError::DamagedSave { offset: Some(at), .. } if at == bytes.len() as u64),
        "{refused}"
    );
    println!("saved snapshot: {} cuts, all found", bytes.len());
}

#[test]
fn other_file_types_and_versions_are_refused() {
    let (scratch, path) = saved();
    let other = scratch.path().join("other");
    fs::write(&other, MODULE).unwrap();
    let refused = refusal(&other).unwrap().to_string();
    assert!(refused.contains("no saved snapshot") && refused.contains("byte 0"), "{refused}");
    assert!(refusal(scratch.path()).unwrap().to_string().contains("no file"));
    let mut bytes = fs::read(&path).unwrap();
    let seal = 12 + u32::from_be_bytes(*bytes[8..].first_chunk().unwrap()) as usize;
    bytes[12] = 9;
    let sealed = Sha256::digest(&bytes[..seal]);
    bytes[seal..seal + 32].copy_from_slice(&sealed);
    fs::write(&path, bytes).unwrap();
    let refused = refusal(&path).unwrap();
    assert!(matches!(refused, StorageError::Version { .. }), "{refused}");
    assert!(refused.to_string().contains("saved snapshot: format version 9, this program reads 1"), "{refused}");
}

#[test]
fn existing_file_is_replaced_only_on_request_and_atomically() {
    let (node, scratch) = (folder(), folder());
    saved_from(node.path());
    let source = source(node.path(), None).unwrap().unwrap();
    let path = scratch.path().join("saved");
    let names = || fs::read_dir(scratch.path()).unwrap().count();
    fs::write(&path, b"precious").unwrap();
    assert!(matches!(SavedSnapshotWriter::begin(&path, false), Err(StorageError::Exists { .. })));
    // Create the file after writing has begun, as another program may do.
    fs::remove_file(&path).unwrap();
    let mut writer = SavedSnapshotWriter::begin(&path, false).unwrap();
    writer.take(&source.read_at(0, usize::MAX).unwrap()).unwrap();
    let refused = writer.take(&source.read_at(0, 1).unwrap()).unwrap_err();
    assert!(matches!(refused, StorageError::PieceOutOfOrder { offset: 0, .. }), "{refused}");
    let next = source.read_at(writer.written(), 10).unwrap();
    let damaged = ImagePiece { checksum: next.checksum ^ 1, ..next };
    assert!(matches!(writer.take(&damaged), Err(StorageError::PieceDamaged { .. })));
    while writer.written() < source.bytes() {
        writer.take(&source.read_at(writer.written(), usize::MAX).unwrap()).unwrap();
    }
    fs::write(&path, b"precious").unwrap();
    assert!(matches!(writer.finish(), Err(StorageError::Exists { .. })));
    assert_eq!((fs::read(&path).unwrap(), names()), (b"precious".to_vec(), 1));
    // An incomplete saved snapshot is refused, and the old file stays.
    let mut writer = SavedSnapshotWriter::begin(&path, true).unwrap();
    writer.take(&source.read_at(0, usize::MAX).unwrap()).unwrap();
    let refused = writer.finish().unwrap_err();
    assert!(matches!(refused, StorageError::DamagedSave { .. }), "{refused}");
    assert_eq!((fs::read(&path).unwrap(), names()), (b"precious".to_vec(), 1));
    write(&source, &path, 1 << 20, true).unwrap();
    assert_eq!((refusal(&path).is_none(), names()), (true, 1));
}

#[test]
fn damaged_running_or_incomplete_folders_are_not_saved() {
    let node = folder();
    saved_from(node.path());
    let held = source(node.path(), None).unwrap().unwrap();
    assert!(matches!(NodeDir::open(node.path(), NODE), Err(StorageError::Locked { .. })), "a node could start there");
    drop(held);
    let dir = loop {
        match NodeDir::open(node.path(), NODE) {
            Err(StorageError::Locked { pid, .. }) if pid == Some(std::process::id()) => std::thread::yield_now(),
            opened => break opened.unwrap(),
        }
    };
    assert!(matches!(source(node.path(), None), Err(StorageError::Locked { .. })));
    let modules = dir.modules().unwrap();
    modules.remove(ModuleHash(Sha256::digest(MODULE).into())).unwrap();
    drop((modules, dir));
    assert!(matches!(source(node.path(), None), Err(StorageError::NoModule { .. })));
    let images = fs::read_dir(node.path().join("snapshots")).unwrap().map(|entry| entry.unwrap().path());
    let mut images: Vec<_> = images.filter(|path| path.extension().is_some_and(|ending| ending == "image")).collect();
    images.sort();
    fs::write(images.last().unwrap(), b"damaged").unwrap();
    assert!(matches!(source(node.path(), None), Err(StorageError::DamagedImage { .. })));
    assert!(matches!(source(folder().path(), None), Err(StorageError::NoNode { .. })));
}

#[test]
fn folder_can_not_be_opened_as_a_node_until_its_restore_ends() {
    let scratch = folder();
    let path = scratch.path().join("new/node");
    let open = |plan: &[u8]| NodeDir::open_for_restore(&path, NODE, |_| plan.to_vec());
    let dir = open(b"first").unwrap();
    assert!(dir.created() && dir.meta().recovery.as_deref() == Some(b"first"));
    let disk = dir.meta().disk;
    drop(dir);
    let refused = loop {
        match NodeDir::open(&path, NODE).unwrap_err() {
            StorageError::Locked { .. } => std::thread::yield_now(),
            refused => break refused,
        }
    };
    assert!(matches!(refused, StorageError::Recovering { .. }), "{refused}");
    assert!(refused.to_string().contains("snapshot restore"), "{refused}");
    let dir = open(b"second").unwrap();
    assert_eq!((dir.created(), dir.meta().recovery.as_deref(), dir.meta().disk), (false, Some(&b"first"[..]), disk));
    dir.update(|meta| {
        meta.recovery = None;
        meta.disk.0 ^= 1;
        meta.cluster = Some(Default::default());
    })
    .unwrap();
    drop(dir);
    let refused = open(b"third").unwrap_err();
    assert!(matches!(&refused, StorageError::NotEmpty { what, .. } if what.contains(NODE)), "{refused}");
    let other = scratch.path().join("other");
    fs::create_dir(&other).unwrap();
    fs::write(other.join("letter"), b"").unwrap();
    let refused = NodeDir::open_for_restore(&other, NODE, |_| Vec::new()).unwrap_err();
    assert!(matches!(&refused, StorageError::NotEmpty { what, .. } if what == "letter"), "{refused}");
    assert_eq!(fs::read_dir(&other).unwrap().count(), 1, "a refusal left something");
}
