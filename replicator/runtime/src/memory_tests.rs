//! Tests the mappings behind linear memories, without a wasm instance.

use rustix::param::page_size;

use super::*;
use crate::page_set::discard;

fn mapping(view_of: Option<&Mapping>, size: usize) -> Mapping {
    Mapping::new(
        view_of.map(|live| ViewOf { file: Arc::clone(&live.file), may_be_spare: false }),
        size,
        1 << 30,
        32 << 20,
    )
    .unwrap()
}

fn bytes(mapping: &mut Mapping) -> &mut [u8] {
    // SAFETY: the pointer is valid for `size` bytes, as wasmtime requires, and the slice borrows the mapping.
    unsafe { std::slice::from_raw_parts_mut(mapping.base, mapping.size) }
}

#[test]
fn view_reads_live_memory_and_its_writes_stay_private() {
    let mut live = mapping(None, 16 * page_size());
    bytes(&mut live)[5] = 1;
    let mut view = mapping(Some(&live), 16 * page_size());
    assert_eq!(bytes(&mut view)[5], 1);
    bytes(&mut view)[5] = 2;
    bytes(&mut view)[9 * page_size()] = 3;
    assert_eq!((bytes(&mut live)[5], bytes(&mut live)[9 * page_size()]), (1, 0));
    discard(bytes(&mut view)).unwrap();
    assert_eq!((bytes(&mut view)[5], bytes(&mut view)[9 * page_size()]), (1, 0));
}

#[test]
fn memory_grows_in_place_with_zeros() {
    let mut live = mapping(None, 0);
    let base = live.as_ptr();
    for size in [16 * page_size(), 16 * page_size(), 64 * page_size()] {
        live.grow_to(size).unwrap();
        assert_eq!((live.byte_size(), live.as_ptr()), (size, base));
        assert!(bytes(&mut live).iter().all(|&byte| byte == 0));
    }
}

#[test]
fn view_writes_beyond_live_memory_use_no_space_in_the_file() {
    let mut live = mapping(None, 16 * page_size());
    bytes(&mut live).fill(1);
    let mut view = mapping(Some(&live), 16 * page_size());
    let mut written = 16;
    for size in [32, 64] {
        view.grow_to(size * page_size()).unwrap();
        let (old, new) = bytes(&mut view)[16 * page_size()..].split_at((written - 16) * page_size());
        assert!(old.iter().all(|&byte| byte == 2) && new.iter().all(|&byte| byte == 0));
        bytes(&mut view).fill(2);
        written = size;
    }
    let ranges = live.file.pages(0..64 * page_size()).unwrap();
    assert_eq!((ranges.len(), ranges[0].clone()), (1, 0..16 * page_size()));
    live.grow_to(64 * page_size()).unwrap();
    assert!(bytes(&mut live)[16 * page_size()..].iter().all(|&byte| byte == 0));
}

#[test]
fn dropped_view_does_not_affect_the_next_one() {
    let live = mapping(None, page_size());
    let old = mapping(Some(&live), page_size());
    let mut new = mapping(Some(&live), page_size());
    drop(old);
    bytes(&mut new)[0] = 1;
    live.file.make_view_live(page_size()).unwrap();
    assert_eq!(bytes(&mut new)[0], 0);
}

#[test]
fn memory_can_not_outgrow_its_file() {
    let mut live = mapping(None, page_size());
    Arc::get_mut(&mut live.file).expect("nobody else has it").bytes = 4 * page_size();
    live.grow_to(4 * page_size()).unwrap();
    assert!(live.grow_to(5 * page_size()).unwrap_err().is::<HostMemoryError>(), "the host's limit, and no result");
}

#[test]
fn private_memory_is_rolled_back_by_dropping_its_pages() {
    let mut live = mapping(None, 64 * page_size());
    let file = Arc::clone(&live.file);
    bytes(&mut live)[5 * page_size()] = 1;
    file.make_live_private(64 * page_size()).unwrap();
    for page in [6, 5, 40] {
        bytes(&mut live)[page * page_size()] = 2;
    }
    let mut view = mapping(Some(&live), 64 * page_size());
    assert_eq!(bytes(&mut view)[5 * page_size()], 1, "the file is unchanged");

    discard(&mut bytes(&mut live)[5 * page_size()..7 * page_size()]).unwrap();
    assert_eq!([5, 6, 40].map(|page| bytes(&mut live)[page * page_size()]), [1, 0, 2]);
}
