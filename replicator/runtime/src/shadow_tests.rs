//! Tests the shadow, which keeps a copy of a module's memory while it changes: whatever a reader has read so far, the
//! copy equals one that was made at once.

use std::slice::from_ref;

use proptest::prelude::*;

use super::*;

const CHUNKS: usize = 6;

fn read(mut frozen: FrozenMemory) -> Vec<u8> {
    let mut memory = vec![0; frozen.bytes];
    let mut buffer = [0; CHUNK_BYTES];
    while let Some(number) = frozen.next(&mut buffer).unwrap() {
        memory[number * CHUNK_BYTES..][..CHUNK_BYTES].copy_from_slice(&buffer);
    }
    memory
}

fn empty_shadow() -> Shadow {
    Shadow::new(&Arc::new(MemoryFile::new(CHUNKS * CHUNK_BYTES).unwrap()), 0, &[])
}

fn page(number: usize) -> Range<usize> {
    number * PAGE_BYTES..(number + 1) * PAGE_BYTES
}

#[derive(Debug, Clone)]
enum Step {
    /// Writes to pages, and then updates the shadow.
    Write {
        first: usize,
        pages: usize,
        byte: u8,
    },
    Grow,
    Freeze,
    Read,
    Drop,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..CHUNKS * PAGES, 1..40usize, 0..3u8).prop_map(|(first, pages, byte)| Step::Write { first, pages, byte }),
        1 => Just(Step::Grow),
        2 => Just(Step::Freeze),
        6 => Just(Step::Read),
        1 => Just(Step::Drop),
    ]
}

proptest! {
    #[test]
    fn reader_sees_memory_as_it_was_when_frozen(steps in prop::collection::vec(step(), 1..60)) {
        let (mut shadow, mut memory) = (empty_shadow(), vec![0; CHUNK_BYTES]);
        shadow.update(&memory, &[]).unwrap();
        let mut frozen: Option<(FrozenMemory, Vec<u8>, Vec<u8>)> = None;
        let mut buffer = [0; CHUNK_BYTES];
        for step in steps {
            match step {
                Step::Write { first, pages, byte } => {
                    let end = (page(first).start + pages * PAGE_BYTES).min(memory.len());
                    let range = page(first).start.min(end)..end;
                    memory[range.clone()].fill(byte);
                    shadow.update(&memory, from_ref(&range)).unwrap();
                }
                Step::Grow => {
                    memory.resize((memory.len() + CHUNK_BYTES).min(CHUNKS * CHUNK_BYTES), 0);
                    shadow.update(&memory, &[]).unwrap();
                }
                Step::Freeze => {
                    prop_assert_eq!(shadow.is_frozen(), frozen.is_some());
                    if frozen.is_none() {
                        frozen = Some((shadow.freeze(), memory.clone(), vec![0; memory.len()]));
                    }
                }
                Step::Read => {
                    if let Some((reader, expected, seen)) = &mut frozen {
                        match reader.next(&mut buffer).unwrap() {
                            Some(number) => seen[number * CHUNK_BYTES..][..CHUNK_BYTES].copy_from_slice(&buffer),
                            None => prop_assert!(seen == expected),
                        }
                    }
                }
                Step::Drop => frozen = None,
            }
        }
        if let Some((mut reader, expected, mut seen)) = frozen {
            while let Some(number) = reader.next(&mut buffer).unwrap() {
                seen[number * CHUNK_BYTES..][..CHUNK_BYTES].copy_from_slice(&buffer);
            }
            prop_assert!(seen == expected);
        }
        prop_assert!(read(shadow.freeze()) == memory, "the shadow has the last update");
        let (mut back, whole) = (vec![9; memory.len()], 0..memory.len());
        shadow.put_back(&mut back, from_ref(&whole)).unwrap();
        prop_assert!(back == memory);
    }
}

#[test]
fn only_chunks_not_yet_read_are_copied() {
    let (mut shadow, mut memory) = (empty_shadow(), vec![1; 4 * CHUNK_BYTES]);
    let whole = 0..memory.len();
    shadow.update(&memory, from_ref(&whole)).unwrap();
    let mut frozen = shadow.freeze();
    assert!(shadow.is_frozen());
    let mut buffer = [0; CHUNK_BYTES];
    assert_eq!((frozen.next(&mut buffer).unwrap(), frozen.next(&mut buffer).unwrap()), (Some(0), Some(1)));
    memory.fill(2);
    shadow.update(&memory, from_ref(&whole)).unwrap();
    shadow.update(&memory, from_ref(&whole)).unwrap();
    let saved = |shadow: &Shadow| {
        let chunks = shadow.shared.lock();
        chunks
            .frozen
            .as_ref()
            .map(|held| held.saved_pages.iter().flatten().flat_map(|saved| saved.iter().flatten()).count())
    };
    assert_eq!(saved(&shadow), Some(2 * PAGES));
    assert_eq!(frozen.next(&mut buffer).unwrap(), Some(2));
    assert!(buffer.iter().all(|&byte| byte == 1));
    assert_eq!(saved(&shadow), Some(PAGES), "freed once it is passed");
    drop(frozen);
    assert_eq!(saved(&shadow), None);
    assert!(read(shadow.freeze()) == memory);
}

#[test]
fn unwritten_pages_use_no_chunk() {
    let mut shadow = empty_shadow();
    let mut memory = vec![0; 4 * CHUNK_BYTES];
    memory[2 * CHUNK_BYTES + 70] = 1;
    shadow.update(&memory, from_ref(&(2 * CHUNK_BYTES..3 * CHUNK_BYTES - PAGE_BYTES))).unwrap();
    assert_eq!(shadow.shared.lock().present, [false, false, true, false]);
    assert_eq!(shadow.bytes, CHUNK_BYTES);
    assert!(read(shadow.freeze()) == memory);
}

#[test]
fn zero_pages_are_recognised() {
    let mut bytes = vec![0; PAGE_BYTES];
    assert!(is_zero(&bytes));
    for at in [0, 63, 64, PAGE_BYTES - 1] {
        bytes[at] = 128;
        assert!(!is_zero(&bytes));
        bytes[at] = 0;
    }
}

#[test]
fn chunk_changed_during_a_read_is_read_as_it_was() {
    let (mut shadow, mut memory) = (empty_shadow(), vec![1; 2 * CHUNK_BYTES]);
    let whole = 0..memory.len();
    shadow.update(&memory, from_ref(&whole)).unwrap();
    let (mut frozen, mut buffer) = (shadow.freeze(), [0; CHUNK_BYTES]);
    // These are the steps of `next`, with an update between them.
    let number = frozen.find_next().unwrap();
    memory.fill(2);
    shadow.update(&memory, from_ref(&whole)).unwrap();
    shadow.shared.file.read(0, &mut buffer).unwrap();
    frozen.finish(number, &mut buffer);
    assert!(number == 0 && buffer.iter().all(|byte| *byte == 1));
    assert_eq!(frozen.next(&mut buffer).unwrap(), Some(1));
    assert!(buffer.iter().all(|byte| *byte == 1), "it was set aside");
    drop(frozen);
    assert!(read(shadow.freeze()) == memory);
}

#[test]
fn shadow_begins_with_the_pages_of_the_file() {
    let file = Arc::new(MemoryFile::new(CHUNKS * CHUNK_BYTES).unwrap());
    let mut memory = vec![0; 4 * CHUNK_BYTES];
    memory[2 * CHUNK_BYTES + 70] = 1;
    file.write(2 * CHUNK_BYTES + 70, &[1]).unwrap();
    let shadow = Shadow::new(&file, memory.len(), &file.pages(0..memory.len()).unwrap());
    assert!(read(shadow.freeze()) == memory);
    assert_eq!(shadow.bytes, CHUNK_BYTES);
}
