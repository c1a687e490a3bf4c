//! Tests writing, reading, listing, replacing and removing images.

use std::{
    fs,
    io::{Read, Write},
    path::{Path, PathBuf},
};

use replicator_storage::{ImageInfo, ImageManifest, ImageReader, ImageStore, ImageStoreOptions, NodeDir, StorageError};
use replicator_types::{ClusterId, Lineage, ModuleHash, Position};

use crate::scratch::{NODE, folder, lose};

pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const CHUNK: usize = 4096;

pub(crate) fn store(path: &Path) -> ImageStore {
    store_beside(path, 0)
}

fn store_beside(path: &Path, spare_bytes: u64) -> ImageStore {
    let options = ImageStoreOptions { chunk_bytes: CHUNK, spare_bytes };
    loop {
        match NodeDir::open(path, NODE) {
            // Another test may be starting a process at this moment. Until that process executes its program, it holds
            // copies of all open files, including the released lock.
            Err(StorageError::Locked { pid, .. }) if pid == Some(std::process::id()) => std::thread::yield_now(),
            opened => return opened.unwrap().snapshots(SNAPSHOTS, options).unwrap(),
        }
    }
}

pub(crate) fn info(index: u64) -> ImageInfo {
    ImageInfo {
        position: Position::new(3, index),
        lineage: Lineage(4),
        cluster: ClusterId([5; 16]),
        module: ModuleHash([6; 32]),
        engine: "engine 1".into(),
        digest: u128::MAX - 7,
        extra: vec![8, 9],
        created_us: -10,
    }
}

/// Creates an image in which pages that can be compressed alternate with random ones. Each seed gives another image.
pub(crate) fn image(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = seed * 2 + 1;
    let mut random = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let mut image = Vec::with_capacity(bytes + 8);
    while image.len() < bytes {
        let text = (image.len() / 1024).is_multiple_of(2);
        let word = if text { u64::from_be_bytes(*b"message ") } else { random() };
        image.extend_from_slice(&word.to_be_bytes());
    }
    image.truncate(bytes);
    image
}

pub(crate) fn write(store: &ImageStore, index: u64, image: &[u8]) -> ImageManifest {
    let mut writer = store.begin(info(index)).unwrap();
    for part in image.chunks(1000) {
        writer.write_all(part).unwrap();
    }
    writer.finish().unwrap()
}

pub(crate) fn read(mut reader: ImageReader) -> std::io::Result<Vec<u8>> {
    let mut image = Vec::new();
    reader.read_to_end(&mut image).map(|_| image)
}

pub(crate) fn read_at(store: &ImageStore, index: u64) -> Vec<u8> {
    read(store.open_image(Position::new(3, index)).unwrap()).unwrap()
}

pub(crate) fn indexes(store: &ImageStore) -> Vec<u64> {
    store.list().unwrap().iter().map(|entry| entry.position.index.0).collect()
}

/// The sorted names of the files in the folder of images.
pub(crate) fn names(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path.join(SNAPSHOTS)).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// The data file of the only image.
pub(crate) fn only_image(path: &Path) -> PathBuf {
    let names = names(path);
    let [name] = &names.iter().filter(|name| name.ends_with(".image")).collect::<Vec<_>>()[..] else {
        panic!("one data file in {names:?}")
    };
    path.join(SNAPSHOTS).join(name)
}

#[test]
fn images_of_all_sizes_survive_reopening() {
    let scratch = folder();
    let store = store(scratch.path());
    assert!(store.latest().unwrap().is_none());
    let sizes = [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK, 100_000];
    for (index, bytes) in (0..).zip(sizes) {
        let image = image(index, bytes);
        let manifest = write(&store, index, &image);
        assert_eq!(read_at(&store, index), image, "{bytes} bytes");
        assert_eq!((manifest.image_bytes, &manifest.info), (bytes as u64, &info(index)));
        assert!(manifest.data_bytes < bytes as u64 * 3 / 4 + 200, "{} of {bytes} bytes", manifest.data_bytes);
        assert_eq!(store.latest().unwrap(), Some(manifest));
        store.verify(Position::new(3, index)).unwrap();
    }
    drop(store);
    let store = self::store(scratch.path());
    assert_eq!(indexes(&store), (0..sizes.len() as u64).collect::<Vec<_>>());
    assert_eq!(read_at(&store, 6), image(6, 100_000));
}

#[test]
fn unfinished_image_is_discarded() {
    let scratch = folder();
    let store = store(scratch.path());
    let mut writer = store.begin(info(1)).unwrap();
    writer.write_all(&image(1, 10_000)).unwrap();
    assert!(matches!(store.begin(info(1)), Err(StorageError::Busy { .. })));
    assert_eq!(indexes(&store), [0; 0]);
    drop(writer);
    assert_eq!(names(scratch.path()), [""; 0]);
    write(&store, 1, b"now");
    assert!(matches!(store.open_image(Position::new(3, 2)), Err(StorageError::NoImage { .. })));
}

#[test]
fn image_of_the_same_position_replaces_the_earlier_one() {
    let scratch = folder();
    let store = store(scratch.path());
    write(&store, 1, b"one");
    write(&store, 2, b"beside it");
    let reader = store.open_image(Position::new(3, 1)).unwrap();
    write(&store, 1, b"other");
    assert_eq!(read_at(&store, 1), b"other");
    assert_eq!(read(reader).unwrap(), b"one", "who reads the old one reads it to its end");
    assert_eq!(names(scratch.path()).len(), 4);
}

#[test]
fn retention_keeps_the_newest_images_and_does_not_disturb_readers() {
    let scratch = folder();
    let store = store(scratch.path());
    let images: Vec<_> = (0..5).map(|index| image(index, 30_000)).collect();
    for (index, image) in (0..).zip(&images) {
        write(&store, index, image);
    }
    let mut reader = store.open_image(Position::new(3, 1)).unwrap();
    let mut begun = [0; 5000];
    reader.read_exact(&mut begun).unwrap();
    let served = store.data_file(Position::new(3, 0)).unwrap();
    let file = fs::read(scratch.path().join(SNAPSHOTS).join(&names(scratch.path())[0])).unwrap();
    assert_eq!(store.retain(2).unwrap(), [0, 1, 2].map(|index| Position::new(3, index)));
    assert_eq!(indexes(&store), [3, 4]);
    assert_eq!(names(scratch.path()).len(), 4);
    assert_eq!([&begun[..], &read(reader).unwrap()].concat(), images[1]);
    assert_eq!(served.read_at(0, usize::MAX).unwrap().bytes, file);
    assert_eq!(store.retain(2).unwrap(), []);
    store.remove(Position::new(3, 3)).unwrap();
    store.remove(Position::new(3, 3)).unwrap();
    assert_eq!(indexes(&store), [4]);
}

#[test]
fn retention_ignores_damaged_manifests() {
    let scratch = folder();
    let store = store(scratch.path());
    for index in 0..4 {
        write(&store, index, b"x");
    }
    let manifest = |index: u64| scratch.path().join(format!("{SNAPSHOTS}/{:020}-{index:020}.manifest", 3));
    fs::write(manifest(0), b"damaged").unwrap();
    lose(&manifest(3));
    assert!(store.latest().unwrap_err().is_unread());
    assert_eq!(store.retain(2).unwrap(), [Position::new(3, 0)]);
    assert_eq!(indexes(&store), [1, 2, 3]);
    fs::rename(manifest(2), manifest(9)).unwrap();
    let error = store.verify(Position::new(3, 9)).unwrap_err();
    assert!(matches!(&error, StorageError::DamagedImage { what, .. } if what.contains("2@3")), "{error}");
}

#[test]
fn temporary_files_are_removed_and_unknown_ones_kept() {
    let scratch = folder();
    let first = store(scratch.path());
    write(&first, 1, b"one");
    write(&first, 2, b"two");
    drop(first);
    let dir = scratch.path().join(SNAPSHOTS);
    let stem = |index: u64| format!("{:020}-{index:020}", 3);
    let before = names(scratch.path());
    let leftovers = [
        format!("{}.image.new", stem(7)),
        format!("{}.manifest.new", stem(1)),
        format!("{}.0123456789abcdef.image", stem(7)),
        format!("{}.0123456789abcdef.image", stem(1)),
    ];
    for name in &leftovers {
        fs::write(dir.join(name), b"left over").unwrap();
    }
    for name in ["readme", "1-2.manifest", "x.new"] {
        fs::write(dir.join(name), b"foreign").unwrap();
    }
    fs::create_dir(dir.join("folder")).unwrap();
    let opened = store(scratch.path());
    assert_eq!(indexes(&opened), [1, 2]);
    assert_eq!(read_at(&opened, 1), b"one");
    assert!(dir.join(&leftovers[2]).exists(), "it may be the last copy");
    opened.remove_unlisted().unwrap();
    let mut expected = [before, ["readme", "1-2.manifest", "x.new", "folder"].map(String::from).to_vec()].concat();
    expected.sort();
    assert_eq!(names(scratch.path()), expected);
    drop(opened);
    // If a manifest is damaged, all data files of its position stay, because it may have named any of them.
    fs::write(dir.join(format!("{}.manifest", stem(1))), b"damaged").unwrap();
    store(scratch.path());
    assert_eq!(names(scratch.path()), expected);
}

#[test]
fn image_store_can_be_open_only_once() {
    let scratch = folder();
    let dir = NodeDir::open(scratch.path(), NODE).unwrap();
    let one = dir.snapshots(SNAPSHOTS, ImageStoreOptions::default()).unwrap();
    assert!(matches!(dir.snapshots(SNAPSHOTS, ImageStoreOptions::default()), Err(StorageError::Locked { .. })));
    let two = dir.snapshots("configuration-snapshots", ImageStoreOptions::default()).unwrap();
    let options = ImageStoreOptions { spare_bytes: 0, ..Default::default() };
    drop((one, two));
    let [one, two] = ["snapshots", "configuration-snapshots"].map(|name| dir.snapshots(name, options).unwrap());
    write(&one, 1, b"one");
    write(&two, 1, b"two");
    assert_eq!((read_at(&one, 1), read_at(&two, 1)), (b"one".to_vec(), b"two".to_vec()));
}

#[test]
fn image_larger_than_the_free_space_is_refused() {
    let scratch = folder();
    let store = store(scratch.path());
    let manifest = write(&store, 1, b"one");
    let huge = ImageManifest { data_bytes: 1 << 60, ..manifest };
    assert!(matches!(store.receive(huge), Err(StorageError::Full { .. })));
    drop(store);
    let store = store_beside(scratch.path(), 1 << 60);
    let error = store.begin(info(2)).unwrap_err();
    assert!(matches!(error, StorageError::Full { needed, free, .. } if needed == 1 << 60 && free > 0), "{error}");
    assert_eq!(indexes(&store), [1]);
}
