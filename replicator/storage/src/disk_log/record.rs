//! Encodes and decodes the log's records; `docs/formats.md` has the layout.
//!
//! Both checksums of a record are seeded with the log's tag and the record's global offset. So a record from another
//! log or another offset, or one embedded in a client's payload, doesn't validate.

use replicator_types::{Epoch, LogIndex, Position};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{fixed_header::number, meta::LogTag};

/// Size of a record's header, which precedes the payload.
pub(crate) const HEADER_BYTES: usize = 41;

/// Maximum size of a record's payload. Bounds memory use if a corrupt size field passes its checksum by chance.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 64 << 20;

/// Size of the first field of a record, which contains the record's size and a checksum of the size.
pub(crate) const SIZE_FIELD_BYTES: usize = 8;

/// Every record starts at a multiple of this number of bytes.
pub(crate) const ALIGNMENT: usize = 8;

const HASHED_FROM: usize = 16;

/// The kind of change that a record makes, as encoded in one byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    /// Adds the entry in the record's payload.
    Append = 1,
    /// Drops all entries after the record's position.
    TruncateAfter = 2,
    /// Drops all entries up to and including the record's position.
    PurgeThrough = 3,
    /// Drops all entries of a log that was never purged.
    TruncateAll = 4,
}

/// The operation that a record applies to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds an entry with the record's payload.
    Append(Position),
    /// Drops every entry after this position. `None` drops all entries of a log that was never purged.
    TruncateAfter(Option<Position>),
    /// Drops every entry up to and including this position. If the log is then empty, it continues after this position.
    PurgeThrough(Position),
}

impl Change {
    /// Returns the kind and the position to store in the record.
    pub(crate) fn encode(self) -> (RecordKind, Position) {
        match self {
            Self::Append(position) => (RecordKind::Append, position),
            Self::TruncateAfter(Some(position)) => (RecordKind::TruncateAfter, position),
            Self::PurgeThrough(position) => (RecordKind::PurgeThrough, position),
            Self::TruncateAfter(None) => (RecordKind::TruncateAll, Position::default()),
        }
    }

    fn decode(kind: u8, position: Position) -> Option<Self> {
        match kind {
            1 => Some(Self::Append(position)),
            2 => Some(Self::TruncateAfter(Some(position))),
            3 => Some(Self::PurgeThrough(position)),
            4 if position == Position::default() => Some(Self::TruncateAfter(None)),
            _ => None,
        }
    }
}

/// A decoded record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Decoded<'a> {
    pub(crate) change: Change,
    /// Global offset up to which the log was known to be durable when this record was written.
    pub(crate) durable_end: u64,
    pub(crate) payload: &'a [u8],
}

/// The result of decoding a record's size field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The size field is zero: no record was written here.
    Nothing,
    /// The size field is valid. Contains the record's size with padding. The rest of the record is not yet verified.
    Record(usize),
    /// Neither zeros nor a valid size field.
    Unreadable,
}

/// Returns the encoded size of a record with a payload of `payload` bytes.
pub(crate) const fn record_bytes(payload: usize) -> usize {
    (HEADER_BYTES + payload).next_multiple_of(ALIGNMENT)
}

/// Encodes a record for the global offset `offset`, appends it to `out`, and returns its size. Only an append has a
/// payload, of at most [`PAYLOAD_BYTES_MAX`].
pub(crate) fn encode(
    out: &mut Vec<u8>,
    tag: LogTag,
    offset: u64,
    durable_end: u64,
    change: Change,
    payload: &[u8],
) -> usize {
    let seed = seed(tag, offset);
    let size = u32::try_from(HEADER_BYTES + payload.len()).expect("payloads are bounded");
    let (kind, position) = change.encode();
    let begin = out.len();
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&size.to_be_bytes());
    header[4..8].copy_from_slice(&size_check(seed, size).to_be_bytes());
    header[16..24].copy_from_slice(&durable_end.to_be_bytes());
    header[24..32].copy_from_slice(&position.epoch.0.to_be_bytes());
    header[32..40].copy_from_slice(&position.index.0.to_be_bytes());
    header[40] = kind as u8;
    out.extend_from_slice(&header);
    out.extend_from_slice(payload);
    let bytes = record_bytes(payload.len());
    out.resize(begin + bytes, 0);
    let hash = xxh3_64_with_seed(&out[begin + HASHED_FROM..], seed);
    out[begin + 8..begin + HASHED_FROM].copy_from_slice(&hash.to_be_bytes());
    bytes
}

/// Reads the size field of the record at the global offset `offset`.
pub(crate) fn extent(field: [u8; SIZE_FIELD_BYTES], tag: LogTag, offset: u64) -> Extent {
    if field == [0; SIZE_FIELD_BYTES] {
        return Extent::Nothing;
    }
    let size = size_in(&field);
    let payload = (size as usize).checked_sub(HEADER_BYTES).filter(|payload| *payload <= PAYLOAD_BYTES_MAX);
    match payload {
        Some(payload) if field[4..] == size_check(seed(tag, offset), size).to_be_bytes() => {
            Extent::Record(record_bytes(payload))
        }
        _ => Extent::Unreadable,
    }
}

/// Verifies and decodes the record at the global offset `offset`. Returns `None` if its checksum is wrong or it doesn't
/// parse. The caller must have checked the size field.
pub(crate) fn decode(bytes: &[u8], tag: LogTag, offset: u64) -> Option<Decoded<'_>> {
    if has_right_checksum(bytes, tag, offset) { parse(bytes) } else { None }
}

/// True if the record's checksum is valid for this log and the global offset `offset`. The caller must have checked the
/// size field.
pub(crate) fn has_right_checksum(bytes: &[u8], tag: LogTag, offset: u64) -> bool {
    let hash = |hashed| xxh3_64_with_seed(hashed, seed(tag, offset)).to_be_bytes();
    bytes.get(HASHED_FROM..).is_some_and(|hashed| bytes[8..HASHED_FROM] == hash(hashed))
}

/// Decodes the record at the global offset `offset`. `None` unless `bytes` is exactly one intact record.
pub(crate) fn whole(bytes: &[u8], tag: LogTag, offset: u64) -> Option<Decoded<'_>> {
    let extent = extent(*bytes.first_chunk()?, tag, offset);
    if extent == Extent::Record(bytes.len()) { decode(bytes, tag, offset) } else { None }
}

/// Decodes a record without verifying its checksum. Returns `None` if its kind is unknown, or doesn't fit its position
/// or payload.
pub(crate) fn parse(bytes: &[u8]) -> Option<Decoded<'_>> {
    let change = change_in(bytes)?;
    let payload = bytes.get(HEADER_BYTES..size_in(bytes) as usize)?;
    if !matches!(change, Change::Append(_)) && !payload.is_empty() {
        return None;
    }
    Some(Decoded { change, durable_end: number(bytes, 16), payload })
}

/// Iterates over records that this process has encoded, without verifying them. Yields each record's size and change.
pub(crate) fn walk(mut bytes: &[u8]) -> impl Iterator<Item = (usize, Change)> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        let taken = (size_in(bytes) as usize).next_multiple_of(ALIGNMENT);
        let change = change_in(bytes).expect("the bytes were encoded here");
        bytes = &bytes[taken..];
        Some((taken, change))
    })
}

fn seed(tag: LogTag, offset: u64) -> u64 {
    xxh3_64_with_seed(&offset.to_be_bytes(), tag.0)
}

fn size_check(seed: u64, size: u32) -> u32 {
    (xxh3_64_with_seed(&size.to_be_bytes(), seed) & u64::from(u32::MAX)) as u32
}

fn size_in(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(*bytes.first_chunk().expect("a record has a size field"))
}

fn change_in(bytes: &[u8]) -> Option<Change> {
    let kind = *bytes.get(40)?;
    Change::decode(kind, Position { epoch: Epoch(number(bytes, 24)), index: LogIndex(number(bytes, 32)) })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TAG: LogTag = LogTag(4);

    fn encoded(tag: LogTag, offset: u64, change: Change, payload: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let taken = encode(&mut bytes, tag, offset, offset / 2, change, payload);
        assert_eq!(taken, bytes.len());
        bytes
    }

    fn read(bytes: &[u8], tag: LogTag, offset: u64) -> Option<Decoded<'_>> {
        match extent(*bytes.first_chunk()?, tag, offset) {
            Extent::Record(taken) => decode(bytes.get(..taken)?, tag, offset),
            _ => None,
        }
    }

    fn changes() -> [Change; 4] {
        let position = Position::new(2, 3);
        [
            Change::Append(position),
            Change::TruncateAfter(Some(position)),
            Change::TruncateAfter(None),
            Change::PurgeThrough(position),
        ]
    }

    proptest! {
        #[test]
        fn encoded_records_round_trip(tag: u64, offset: u64, epoch: u64, index: u64, durable_end: u64, payload: Vec<u8>) {
            let (tag, change) = (LogTag(tag), Change::Append(Position::new(epoch, index)));
            let mut bytes = Vec::new();
            encode(&mut bytes, tag, offset, durable_end, change, &payload);
            prop_assert_eq!(bytes.len() % ALIGNMENT, 0);
            prop_assert_eq!(read(&bytes, tag, offset), Some(Decoded { change, durable_end, payload: &payload }));
        }

        #[test]
        fn random_bytes_are_refused(bytes: Vec<u8>, offset: u64) {
            prop_assert_eq!(read(&bytes, TAG, offset), None);
        }

        #[test]
        fn record_at_another_offset_or_of_another_log_is_refused(tag: u64, offset: u64, other_tag: u64, other_offset: u64) {
            prop_assume!((tag, offset) != (other_tag, other_offset));
            let bytes = encoded(LogTag(tag), offset, Change::Append(Position::new(1, 2)), b"hello");
            let elsewhere = extent(*bytes.first_chunk().unwrap(), LogTag(other_tag), other_offset);
            prop_assert_eq!(elsewhere, Extent::Unreadable);
            prop_assert_eq!(decode(&bytes, LogTag(other_tag), other_offset), None, "its hash alone would tell");
        }
    }

    #[test]
    fn records_have_the_documented_layout() {
        let bytes = encoded(TAG, 80, Change::Append(Position::new(2, 3)), b"hello");
        let seed = xxh3_64_with_seed(&80_u64.to_be_bytes(), 4);
        assert_eq!(bytes[..4], 46_u32.to_be_bytes());
        assert_eq!(bytes[4..8], xxh3_64_with_seed(&bytes[..4], seed).to_be_bytes()[4..]);
        assert_eq!(bytes[8..16], xxh3_64_with_seed(&bytes[16..], seed).to_be_bytes());
        assert_eq!([16, 24, 32].map(|at| number(&bytes, at)), [40, 2, 3], "durable end, epoch, index");
        assert_eq!(bytes[40], 1);
        assert_eq!(bytes[41..], *b"hello\0\0");
        let kinds = changes().map(|change| encoded(TAG, 0, change, b"")[40]);
        assert_eq!(kinds, [1, 2, 4, 3]);
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        for (change, payload) in changes().into_iter().zip([&b"hello"[..], b"", b"", b""]) {
            let whole = encoded(TAG, 8, change, payload);
            for bit in 0..whole.len() * 8 {
                let mut flipped = whole.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(read(&flipped, TAG, 8), None, "bit {bit} of {change:?}");
                if bit < 64 {
                    assert_eq!(extent(*flipped.first_chunk().unwrap(), TAG, 8), Extent::Unreadable, "bit {bit}");
                }
            }
        }
    }

    #[test]
    fn zeros_are_not_a_record() {
        assert_eq!(extent([0; 8], TAG, 0), Extent::Nothing);
        assert_eq!(decode(&[0; 48], TAG, 0), None);
    }

    #[test]
    fn batch_is_iterated_record_by_record() {
        let mut bytes = Vec::new();
        let taken = changes().map(|change| encode(&mut bytes, TAG, 0, 0, change, b""));
        assert!(walk(&bytes).eq(taken.into_iter().zip(changes())));
    }
}
