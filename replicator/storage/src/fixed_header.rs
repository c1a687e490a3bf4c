//! Fixed-size headers: 7 magic bytes, a version byte, big-endian `u64` fields, zero padding, and in the last 8 bytes
//! the xxh3-64 of everything before them.

use replicator_types::codec::CodecError;
use xxhash_rust::xxh3::xxh3_64;

const NUMBERS_AT: usize = 8;

/// Describes a checksummed header format of `BYTES` bytes.
pub(crate) struct FixedHeader<const BYTES: usize> {
    pub(crate) magic: [u8; 7],
    pub(crate) version: u8,
    /// The name of the format, for error messages.
    pub(crate) what: &'static str,
}

impl<const BYTES: usize> FixedHeader<BYTES> {
    const CONTENT_BYTES: usize = BYTES - 8;

    pub(crate) fn encode(&self, numbers: &[u64]) -> [u8; BYTES] {
        let mut header = [0; BYTES];
        header[..7].copy_from_slice(&self.magic);
        header[7] = self.version;
        for (place, number) in header[NUMBERS_AT..Self::CONTENT_BYTES].as_chunks_mut().0.iter_mut().zip(numbers) {
            *place = number.to_be_bytes();
        }
        let hash = xxh3_64(&header[..Self::CONTENT_BYTES]);
        header[Self::CONTENT_BYTES..].copy_from_slice(&hash.to_be_bytes());
        header
    }

    /// Returns the first `COUNT` fields of `header`, or `None` if its length, checksum or magic is wrong.
    ///
    /// # Errors
    /// If the header has another version, which the error names.
    pub(crate) fn decode<const COUNT: usize>(&self, header: &[u8]) -> Result<Option<[u64; COUNT]>, CodecError> {
        let whole = header.len() == BYTES && xxh3_64(&header[..Self::CONTENT_BYTES]) == number(header, BYTES - 8);
        if !whole || !header.starts_with(&self.magic) {
            return Ok(None);
        }
        if header[7] != self.version {
            return Err(CodecError::Version { what: self.what, found: header[7], expected: self.version });
        }
        Ok(Some(std::array::from_fn(|i| number(header, NUMBERS_AT + 8 * i))))
    }
}

/// Reads the big-endian number at byte `at`.
///
/// # Panics
/// If there are fewer than eight bytes.
pub(crate) fn number(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(*bytes[at..].first_chunk().expect("who asks knows that there is one"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: FixedHeader<64> = FixedHeader { magic: *b"RPLTEST", version: 3, what: "sample" };

    #[test]
    fn every_flipped_bit_and_truncation_is_detected() {
        let whole = SAMPLE.encode(&[7, u64::MAX]);
        assert_eq!(whole[..16], *b"RPLTEST\x03\0\0\0\0\0\0\0\x07");
        assert_eq!(SAMPLE.decode(&whole).unwrap(), Some([7, u64::MAX, 0]));
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SAMPLE.decode::<2>(&flipped).unwrap(), None, "bit {bit}");
        }
        for size in 0..whole.len() {
            assert_eq!(SAMPLE.decode::<2>(&whole[..size]).unwrap(), None, "cut at {size}");
        }
    }

    #[test]
    fn unknown_version_is_refused_with_its_number() {
        let other = FixedHeader { version: 9, ..SAMPLE }.encode(&[7]);
        let refused = SAMPLE.decode::<1>(&other).unwrap_err().to_string();
        assert!(refused.starts_with("sample: format version 9, this program reads 3"), "{refused}");
    }
}
