//! A segment file: its name, its header, and which part of the log it contains.

use std::path::{Path, PathBuf};

use replicator_types::{Position, codec::CodecError};

use super::{block_file::BLOCK_BYTES, replay::Ends, watermark::VERSION, window::Window};
use crate::{StorageError, atomic_file, fixed_header::FixedHeader, meta::LogTag};

const ENDING: &str = ".seg";
const HEADER: FixedHeader<BLOCK_BYTES> = FixedHeader { magic: *b"RPLSEGM", version: VERSION, what: "log" };

/// Size of a segment file's header, which has a block of its own. It is written once, together with the segment's first
/// records.
pub(crate) const SEGMENT_HEADER_BYTES: u64 = BLOCK_BYTES as u64;

/// Size of the smallest segment file: the header and one block of records.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 2 * SEGMENT_HEADER_BYTES;

/// True if `bytes` is a valid size of a segment file: whole blocks, and at least two.
pub(crate) const fn is_capacity(bytes: u64) -> bool {
    bytes >= SEGMENT_BYTES_MIN && bytes.is_multiple_of(SEGMENT_HEADER_BYTES)
}

/// A segment that contains records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) sequence: u64,
    /// Global offset of the segment's first record in the log.
    pub(crate) start: u64,
    /// Size of the file in bytes: a multiple of the block size, fixed when the file is created.
    pub(crate) capacity: u64,
}

impl Segment {
    /// Converts a global offset to an offset in this file.
    ///
    /// # Panics
    /// If the offset is before the segment.
    pub(crate) fn byte_of(&self, offset: u64) -> u64 {
        assert!(offset >= self.start, "offset {offset} is before the segment, which begins at {}", self.start);
        SEGMENT_HEADER_BYTES + (offset - self.start)
    }
}

/// The header of a segment file, which fills its first block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) tag: LogTag,
    pub(crate) sequence: u64,
    pub(crate) start: u64,
    pub(crate) capacity: u64,
    /// The log's bounds before the segment's first record.
    pub(crate) ends: Ends,
}

impl Header {
    pub(crate) fn encode(&self) -> [u8; BLOCK_BYTES] {
        let place = |position: Option<Position>| {
            let place = position.unwrap_or_default();
            [u64::from(position.is_some()), place.epoch.0, place.index.0]
        };
        let numbers = [self.tag.0, self.sequence, self.start, self.capacity];
        HEADER.encode(&[&numbers[..], &place(self.ends.purged), &place(self.ends.last)].concat())
    }

    /// Decodes a segment's header. Returns `None` if it is torn or corrupt, and an error if it has another version.
    fn decode(block: &[u8]) -> Result<Option<Self>, CodecError> {
        let place = |known, epoch, index| (known == 1).then(|| Position::new(epoch, index));
        let numbers = HEADER.decode::<10>(block)?;
        Ok(numbers.map(|[tag, sequence, start, capacity, p, purged_epoch, purged_index, l, last_epoch, last_index]| {
            let ends = Ends { purged: place(p, purged_epoch, purged_index), last: place(l, last_epoch, last_index) };
            Self { tag: LogTag(tag), sequence, start, capacity, ends }
        }))
    }
}

/// A segment file that is open for reading.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    /// Sequence number according to the file's name.
    pub(crate) sequence: u64,
    pub(crate) window: Window,
    /// The segment's header. `None` if it isn't written yet, or is torn or corrupt.
    pub(crate) header: Option<Header>,
}

impl SegmentFile {
    pub(crate) fn open(sequence: u64, path: &Path) -> Result<Self, StorageError> {
        let mut window = Window::open(path)?;
        let header = Header::decode(window.read(0, BLOCK_BYTES)?).map_err(StorageError::version(path))?;
        window.release(); // A log may have many segments, so don't keep a read buffer for each.
        Ok(Self { sequence, window, header })
    }

    /// Describes how the header contradicts the log's `tag`, the file's name or the file's size. Returns `None` if the
    /// header matches or is absent.
    pub(crate) fn header_mismatch(&self, tag: LogTag) -> Option<String> {
        let (header, bytes) = (self.header?, self.window.bytes());
        if header.tag != tag {
            Some("the segment belongs to another log".into())
        } else if header.sequence != self.sequence {
            Some(format!("it says that it is segment {}", header.sequence))
        } else if header.capacity != bytes {
            Some(format!("the file has {bytes} bytes, and was made with {}", header.capacity))
        } else {
            None
        }
    }
}

pub(crate) fn path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:010}{ENDING}"))
}

/// Returns the segment files in `dir`, ordered by sequence number.
pub(crate) fn files(dir: &Path) -> Result<Vec<(u64, PathBuf)>, StorageError> {
    let mut found = list_named_files(dir)?.into_iter().collect::<Result<Vec<_>, _>>()?;
    found.sort();
    Ok(found)
}

/// Sequence number and path of a segment file, or an error if a `.seg` file's name isn't a zero-padded number.
pub(crate) type Named = Result<(u64, PathBuf), StorageError>;

/// Lists the `.seg` files in `dir`, ordered by name.
pub(crate) fn list_named_files(dir: &Path) -> Result<Vec<Named>, StorageError> {
    let names = atomic_file::names(dir)?;
    let named = names.iter().filter_map(|name| {
        let number = name.strip_suffix(ENDING)?;
        let file = dir.join(name);
        let sequence = number.parse().ok().filter(|sequence| path(dir, *sequence) == file);
        let odd = || StorageError::damaged(&file, None, "its name is almost that of a segment of the log");
        Some(sequence.ok_or_else(odd).map(|sequence| (sequence, file.clone())))
    });
    Ok(named.collect())
}

/// Lists the temporary segment files (`.seg.new`) that a crash left behind. They are never part of the log.
pub(crate) fn unfinished(dir: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let ending = format!("{ENDING}.{}", atomic_file::TEMPORARY);
    let names = atomic_file::names(dir)?;
    Ok(names.into_iter().filter(|name| name.ends_with(&ending)).map(|name| dir.join(name)).collect())
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn header() -> Header {
        let ends = Ends { purged: Some(Position::new(5, 6)), last: Some(Position::new(7, 8)) };
        Header { tag: LogTag(1), sequence: 2, start: 16, capacity: 8192, ends }
    }

    #[test]
    fn header_has_the_documented_layout() {
        let block = header().encode();
        let numbers: Vec<_> =
            block[8..88].chunks(8).map(|field| u64::from_be_bytes(field.try_into().unwrap())).collect();
        assert_eq!(block[..8], *b"RPLSEGM\x02");
        assert_eq!(numbers, [1, 2, 16, 8192, 1, 5, 6, 1, 7, 8]);
        assert_eq!(block[4088..], xxh3_64(&block[..4088]).to_be_bytes());
        assert!(block[88..4088].iter().all(|byte| *byte == 0));
        assert_eq!(Header::decode(&block).unwrap(), Some(header()));
        let blank = Header { ends: Ends::default(), ..header() };
        assert_eq!(Header::decode(&blank.encode()).unwrap(), Some(blank));
        assert_eq!(Header::decode(&[0; BLOCK_BYTES]).unwrap(), None);
    }
}
