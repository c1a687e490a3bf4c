//! Flips every bit of an image, truncates it everywhere, and deletes files. Reading must report the damage with the
//! name of the file, and no other image may be lost.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use replicator_storage::{ImageStore, NodeDir, NodeReport, StorageError};
use replicator_types::Position;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    images::{CHUNK, SNAPSHOTS, image, only_image, read, read_at, store, write},
    scratch::folder,
};

const INDEX: u64 = 1;

fn position() -> Position {
    Position::new(3, INDEX)
}

fn manifest_path(path: &Path) -> PathBuf {
    path.join(SNAPSHOTS).join(format!("{:020}-{INDEX:020}.manifest", 3))
}

/// Checks that verifying and reading the image both report damage, and that the error of the verification names the
/// file `path`.
fn assert_found(store: &ImageStore, path: &Path, what: &str) {
    let verified = store.verify(position());
    let Err(StorageError::DamagedImage { path: named, .. }) = &verified else {
        panic!("{what} of {}: {verified:?}", path.display())
    };
    assert_eq!(named, path, "{what}");
    let read = store.open_image(position()).map_err(std::io::Error::other).and_then(read);
    let error = read.expect_err(what);
    let inner = error.get_ref().and_then(|error| error.downcast_ref::<StorageError>());
    assert!(matches!(inner, Some(StorageError::DamagedImage { .. })), "{what}: {error}");
}

#[test]
fn every_flipped_bit_of_an_image_is_detected() {
    let scratch = folder();
    let store = store(scratch.path());
    let image = image(1, 2 * CHUNK + 500);
    write(&store, INDEX, &image);
    let mut flips = 0;
    for path in [only_image(scratch.path()), manifest_path(scratch.path())] {
        let bytes = fs::read(&path).unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        for bit in 0..bytes.len() * 8 {
            let at = bit / 8;
            file.write_all_at(&[bytes[at] ^ 1 << (bit % 8)], at as u64).unwrap();
            assert_found(&store, &path, &format!("bit {bit}"));
            file.write_all_at(&bytes[at..][..1], at as u64).unwrap();
            flips += 1;
        }
    }
    println!("snapshot: {flips} bits flipped, all found");
    assert_eq!(read_at(&store, INDEX), image);
}

#[test]
fn every_truncation_and_trailing_byte_of_an_image_is_detected() {
    let scratch = folder();
    let store = store(scratch.path());
    write(&store, INDEX, &image(1, 2 * CHUNK + 500));
    let mut cuts = 0;
    for path in [only_image(scratch.path()), manifest_path(scratch.path())] {
        let bytes = fs::read(&path).unwrap();
        for size in 0..bytes.len() {
            fs::write(&path, &bytes[..size]).unwrap();
            assert_found(&store, &path, &format!("cut at {size}"));
            cuts += 1;
        }
        fs::write(&path, [&bytes[..], &[0]].concat()).unwrap();
        assert_found(&store, &path, "a byte too many");
        fs::write(&path, &bytes).unwrap();
    }
    println!("snapshot: {cuts} cuts, all found");
    let path = only_image(scratch.path());
    fs::remove_file(&path).unwrap();
    assert_found(&store, &path, "missing");
}

#[test]
fn damaged_image_is_repaired_by_writing_it_again() {
    let scratch = folder();
    let store = store(scratch.path());
    let image = image(1, 4 * CHUNK);
    write(&store, INDEX, &image);
    let path = only_image(scratch.path());
    let mut bytes = fs::read(&path).unwrap();
    bytes[32 + 32 + 5] ^= 1; // a byte of the first chunk
    fs::write(&path, &bytes).unwrap();
    let error = store.verify(position()).unwrap_err();
    assert!(matches!(error, StorageError::DamagedImage { offset: Some(32), .. }), "{error}");
    assert!(error.to_string().contains("from a peer"), "{error}");
    // Write the same image again, which replaces the damaged one.
    write(&store, INDEX, &image);
    store.verify(position()).unwrap();
}

#[test]
fn data_file_of_another_image_is_detected() {
    let scratch = folder();
    let store = store(scratch.path());
    write(&store, INDEX, &image(1, 10_000));
    let path = only_image(scratch.path());
    write(&store, 2, &image(1, 10_000));
    let entries = fs::read_dir(scratch.path().join(SNAPSHOTS)).unwrap().map(|entry| entry.unwrap().path());
    let mut images: Vec<_> = entries.filter(|path| path.extension().is_some_and(|ending| ending == "image")).collect();
    images.retain(|image| *image != path);
    // Copy the data file of the other image, which has the same content and another tag. Only its SHA-256 differs.
    fs::copy(&images[0], &path).unwrap();
    assert_found(&store, &path, "the other's");
}

#[test]
fn unknown_version_is_refused_with_its_number() {
    let scratch = folder();
    let store = store(scratch.path());
    let mut manifest = write(&store, INDEX, b"image");
    let path = only_image(scratch.path());
    let mut bytes = fs::read(&path).unwrap();
    bytes[7] = 9;
    let hash = xxh3_64(&bytes[..24]);
    bytes[24..32].copy_from_slice(&hash.to_be_bytes());
    fs::write(&path, bytes).unwrap();
    let error = store.verify(position()).unwrap_err();
    assert!(matches!(error, StorageError::Version { .. }), "{error}");
    assert!(error.to_string().contains("snapshot image: format version 9, this program reads 1"), "{error}");
    manifest.data_version = 9;
    assert!(matches!(store.receive(manifest), Err(StorageError::Version { .. })));
}

#[test]
fn verifying_the_folder_of_a_stopped_node_changes_nothing() {
    let scratch = folder();
    let opened = store(scratch.path());
    write(&opened, INDEX, b"one");
    write(&opened, 2, b"two");
    drop(opened);
    let dir = scratch.path().join(SNAPSHOTS);
    fs::write(dir.join("readme"), b"?").unwrap();
    fs::write(dir.join(format!("{:020}-{:020}.image.new", 3, 7)), b"left over").unwrap();
    let verify = || -> NodeReport { NodeDir::verify(scratch.path()).unwrap() };
    let report = verify();
    assert!(report.is_whole(), "{report:?}");
    assert_eq!(report.snapshots.len(), 1);
    assert_eq!((report.snapshots[0].snapshots.len(), report.snapshots[0].foreign.len()), (2, 1));
    fs::write(manifest_path(scratch.path()), b"damaged").unwrap();
    let report = verify();
    assert_eq!(report.damages().count(), 1, "{report:?}");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 6);
}

#[test]
fn damaged_image_is_repaired_from_a_peer() {
    let (ours, theirs) = (folder(), folder());
    let (our_store, their_store) = (store(ours.path()), store(theirs.path()));
    let image = image(1, CHUNK + 500);
    write(&their_store, INDEX, &image);
    let data = their_store.data_file(position()).unwrap();
    let take = || {
        let mut receiver = our_store.receive(data.manifest().clone()).unwrap();
        receiver.take(&data.read_at(0, usize::MAX).unwrap()).unwrap();
        receiver.finish().unwrap();
    };
    take();
    let paths = [only_image(ours.path()), manifest_path(ours.path())];
    let whole = [fs::read(only_image(theirs.path())).unwrap(), fs::read(manifest_path(theirs.path())).unwrap()];
    let mut repaired = 0;
    for (path, bytes) in paths.iter().zip(&whole) {
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            fs::write(path, flipped).unwrap();
            assert_found(&our_store, path, &format!("byte {at}"));
            our_store.remove(position()).unwrap();
            take();
            assert!(paths.iter().map(|path| fs::read(path).unwrap()).eq(whole.iter().cloned()), "byte {at}");
            repaired += 1;
        }
    }
    println!("snapshot: {repaired} bytes flipped, all found, and the same again from a peer");
}

#[test]
fn data_file_outlasts_the_loss_of_its_manifest() {
    let scratch = folder();
    write(&store(scratch.path()), INDEX, b"the only copy");
    fs::remove_file(manifest_path(scratch.path())).unwrap();
    let store = store(scratch.path());
    let path = only_image(scratch.path());
    store.remove_unlisted().unwrap();
    assert!(!path.exists());
}

#[test]
fn image_that_fails_its_check_replaces_nothing() {
    let scratch = folder();
    let store = store(scratch.path());
    write(&store, INDEX, b"readable");
    let mut writer = store.begin(crate::images::info(INDEX)).unwrap();
    std::io::Write::write_all(&mut writer, b"unreadable").unwrap();
    let finished = writer.finish_checked(|written| {
        assert_eq!(read(written).unwrap(), b"unreadable");
        Err(StorageError::Misread { path: PathBuf::new(), what: "nonsense".into() })
    });
    assert!(matches!(finished, Err(StorageError::Misread { .. })), "{finished:?}");
    assert_eq!(read_at(&store, INDEX), b"readable");
    assert_eq!(fs::read_dir(scratch.path().join(SNAPSHOTS)).unwrap().count(), 2);
}
