//! The format of an image's data file: a header, chunks, and an end mark. `docs/formats.md` has the layout.
//!
//! Each chunk is compressed separately and records its offset in the image, so reading can begin at any chunk. Its two
//! checksums are seeded with the file's random tag, so a chunk of another file never validates. The compression is LZ4,
//! because the node needs its cores for the log: zstd at level 1 takes twice as long, for files that are 10% (half
//! random pages) to 40% (only text) smaller.

use replicator_types::codec::CodecError;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::fixed_header::{FixedHeader, number};

pub(super) const VERSION: u8 = 1;
pub(super) const WHAT: &str = "snapshot image";

/// Size of the data file's header, of a chunk's header, and of the end mark.
pub(super) const HEADER_BYTES: usize = 32;

/// Maximum uncompressed size of a chunk, so that a corrupt size can't exhaust memory.
pub(super) const CHUNK_BYTES_MAX: usize = 16 << 20;

const FILE_HEADER: FixedHeader<HEADER_BYTES> = FixedHeader { magic: *b"RPLIMAG", version: VERSION, what: WHAT };
const HASHED: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileHeader {
    /// A random number that identifies this file, and seeds the checksums of its chunks.
    pub(super) tag: u64,
    /// Maximum uncompressed size of a chunk in this file.
    pub(super) chunk_bytes: usize,
}

/// The header of a chunk. The end mark is the header of an empty chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChunkHeader {
    /// Size of the chunk's payload in the file, without this header.
    pub(super) stored_bytes: usize,
    /// The uncompressed size. Invariant: at least `stored_bytes`, and equal if the chunk isn't compressed.
    pub(super) image_bytes: usize,
    /// Offset of the chunk in the uncompressed image.
    pub(super) image_offset: u64,
    payload_hash: u64,
}

impl FileHeader {
    pub(super) fn encode(self) -> [u8; HEADER_BYTES] {
        FILE_HEADER.encode(&[self.tag, self.chunk_bytes as u64])
    }

    /// Decodes the header. `None` if it is corrupt.
    ///
    /// # Errors
    /// If the header has another version, which the error names.
    pub(super) fn decode(header: &[u8; HEADER_BYTES]) -> Result<Option<Self>, CodecError> {
        Ok(FILE_HEADER.decode::<2>(header)?.and_then(|[tag, chunk_bytes]| {
            let chunk_bytes = usize::try_from(chunk_bytes).ok().filter(|bytes| *bytes <= CHUNK_BYTES_MAX)?;
            Some(Self { tag, chunk_bytes })
        }))
    }
}

impl ChunkHeader {
    /// Creates the header of a chunk, whose bytes in the file are `stored`.
    pub(super) fn of(tag: u64, stored: &[u8], image_bytes: usize, image_offset: u64) -> Self {
        let payload_hash = xxh3_64_with_seed(stored, tag);
        Self { stored_bytes: stored.len(), image_bytes, image_offset, payload_hash }
    }

    /// Creates the end mark for an image of `image_bytes` bytes.
    pub(super) fn end(tag: u64, image_bytes: u64) -> Self {
        Self::of(tag, &[], 0, image_bytes)
    }

    pub(super) fn is_end(&self) -> bool {
        self.image_bytes == 0
    }

    pub(super) fn encode(&self, tag: u64) -> [u8; HEADER_BYTES] {
        let size = |bytes: usize| u32::try_from(bytes).expect("chunks are bounded").to_be_bytes();
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(&size(self.stored_bytes));
        header[4..8].copy_from_slice(&size(self.image_bytes));
        header[8..16].copy_from_slice(&self.image_offset.to_be_bytes());
        header[16..HASHED].copy_from_slice(&self.payload_hash.to_be_bytes());
        let hash = xxh3_64_with_seed(&header[..HASHED], tag);
        header[HASHED..].copy_from_slice(&hash.to_be_bytes());
        header
    }

    /// Decodes a chunk header. Returns `None` if it is corrupt, belongs to another file, or its image offset isn't
    /// `expected`.
    pub(super) fn decode(header: &[u8; HEADER_BYTES], file: FileHeader, expected: u64) -> Option<Self> {
        if xxh3_64_with_seed(&header[..HASHED], file.tag) != number(header, HASHED) {
            return None;
        }
        let size = |at: usize| u32::from_be_bytes(*header[at..].first_chunk().expect("it is a header")) as usize;
        let found = Self {
            stored_bytes: size(0),
            image_bytes: size(4),
            image_offset: number(header, 8),
            payload_hash: number(header, 16),
        };
        let fits = found.stored_bytes <= found.image_bytes && found.image_bytes <= file.chunk_bytes;
        (fits && found.image_offset == expected).then_some(found)
    }

    /// True if the payload `stored` has the size and checksum that this header records.
    pub(super) fn matches(&self, stored: &[u8], tag: u64) -> bool {
        stored.len() == self.stored_bytes && xxh3_64_with_seed(stored, tag) == self.payload_hash
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    const FILE: FileHeader = FileHeader { tag: 7, chunk_bytes: 4096 };

    #[test]
    fn headers_have_the_documented_layout() {
        let file = FILE.encode();
        assert_eq!(file[..8], *b"RPLIMAG\x01");
        assert_eq!([number(&file, 8), number(&file, 16), number(&file, 24)], [7, 4096, xxh3_64(&file[..24])]);
        assert_eq!(FileHeader::decode(&file).unwrap(), Some(FILE));
        let chunk = ChunkHeader::of(7, b"abc", 5, 9);
        let bytes = chunk.encode(7);
        assert_eq!(bytes[..8], [0, 0, 0, 3, 0, 0, 0, 5]);
        assert_eq!([number(&bytes, 8), number(&bytes, 16)], [9, xxh3_64_with_seed(b"abc", 7)]);
        assert_eq!(number(&bytes, 24), xxh3_64_with_seed(&bytes[..24], 7));
        assert_eq!(ChunkHeader::decode(&bytes, FILE, 9), Some(chunk));
        assert!(ChunkHeader::end(7, 14).is_end());
    }

    #[test]
    fn every_flipped_header_bit_is_detected() {
        let (file, chunk) = (FILE.encode(), ChunkHeader::of(7, b"abc", 5, 9).encode(7));
        for bit in 0..HEADER_BYTES * 8 {
            let flip = |mut header: [u8; HEADER_BYTES]| {
                header[bit / 8] ^= 1 << (bit % 8);
                header
            };
            assert_eq!(FileHeader::decode(&flip(file)).unwrap(), None, "bit {bit}");
            assert_eq!(ChunkHeader::decode(&flip(chunk), FILE, 9), None, "bit {bit}");
        }
    }

    #[test]
    fn chunk_of_another_file_offset_or_size_is_refused() {
        let chunk = ChunkHeader::of(7, b"abc", 5, 9);
        let bytes = chunk.encode(7);
        assert_eq!(ChunkHeader::decode(&bytes, FileHeader { tag: 8, ..FILE }, 9), None);
        assert_eq!(ChunkHeader::decode(&bytes, FILE, 8), None);
        assert_eq!(ChunkHeader::decode(&bytes, FileHeader { chunk_bytes: 4, ..FILE }, 9), None);
        assert_eq!(ChunkHeader::decode(&ChunkHeader::of(7, b"abc", 2, 9).encode(7), FILE, 9), None, "grown by it");
        assert!(!chunk.matches(b"abd", 7) && !chunk.matches(b"ab", 7) && chunk.matches(b"abc", 7));
    }

    #[test]
    fn unknown_version_is_refused_with_its_number() {
        let mut file = FILE.encode();
        file[7] = 9;
        let hash = xxh3_64(&file[..24]);
        file[24..].copy_from_slice(&hash.to_be_bytes());
        let error = FileHeader::decode(&file).unwrap_err().to_string();
        assert!(error.contains('9') && error.contains('1'), "{error}");
    }
}
