//! The binary codec for everything on disk and between peers: bincode 2 in its standard configuration, preceded by a
//! byte with the format version.
//!
//! All data that replicator writes to a disk or sends to a peer as opaque bytes uses this codec. The version byte lets
//! formats evolve, and lets a program reject formats that it doesn't know. `docs/formats.md` lists the formats.

use std::{cell::RefCell, io};

use bytes::{BufMut, Bytes};
use serde::{Serialize, de::DeserializeOwned};

/// Maximum size of a decoded value. It prevents a corrupt length from exhausting memory.
pub const DECODE_BYTES_MAX: usize = 256 << 20;

/// The error from decoding bytes that aren't a valid encoding of the expected type.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("{what}: empty")]
    Empty {
        /// Name of the expected value.
        what: &'static str,
    },
    /// Another version of replicator wrote the value, in an unknown format.
    #[error("{what}: format version {found}, this program reads {expected}; use the program that wrote it")]
    Version {
        /// Name of the expected value.
        what: &'static str,
        /// The version byte found.
        found: u8,
        /// The newest version that this program reads.
        expected: u8,
    },
    #[error("{what}: {source}")]
    Damaged {
        /// Name of the expected value.
        what: &'static str,
        source: Box<bincode::error::DecodeError>,
    },
    /// There are more bytes after the value.
    #[error("{what}: {extra} bytes too many")]
    Trailing {
        /// Name of the expected value.
        what: &'static str,
        /// Number of trailing bytes.
        extra: usize,
    },
}

/// A value with a versioned format.
pub trait Format: Serialize + DeserializeOwned {
    /// Name of the value, for error messages.
    const WHAT: &'static str;
    /// The oldest version that this program reads, and the one that it writes unless [`Format::version`] says
    /// otherwise.
    const VERSION: u8 = 1;
    /// The newest version that this program reads.
    const VERSION_MAX: u8 = Self::VERSION;

    /// Returns the version byte for this value. A value that older programs can't decode must use a higher version, so
    /// that they report a version error instead of corruption.
    fn version(&self) -> u8 {
        Self::VERSION
    }
}

/// Capacity that a thread's scratch buffer retains between calls of [`encode`].
const SCRATCH_BYTES_KEPT: usize = 1 << 20;

thread_local! {
    /// Buffer in which values are encoded before they are copied to a vector of the right size. Growing a new vector
    /// would need several allocations.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

const fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<DECODE_BYTES_MAX>()
}

/// Encodes `value`, preceded by its version byte.
///
/// # Panics
/// If a `Serialize` implementation fails. Derived ones never do for plain values.
#[must_use]
pub fn encode<T: Format>(value: &T) -> Vec<u8> {
    SCRATCH.with_borrow_mut(|scratch| {
        scratch.clear();
        scratch.push(value.version());
        encode_body(value, scratch);
        let bytes = scratch.to_vec();
        scratch.shrink_to(SCRATCH_BYTES_KEPT);
        bytes
    })
}

/// Appends `value` to `buffer`, without a version byte.
///
/// # Panics
/// As [`encode`], and if writing to `buffer` fails.
pub fn encode_body<T: Serialize>(value: &T, buffer: &mut impl io::Write) {
    bincode::serde::encode_into_std_write(value, buffer, bincode::config::standard())
        .expect("plain values in a growing buffer always encode");
}

/// Decodes the output of [`encode`]. The value must span all of `bytes`.
///
/// # Errors
/// If the version is unsupported, or the bytes are corrupt, truncated or followed by trailing bytes.
pub fn decode<T: Format>(bytes: &[u8]) -> Result<T, CodecError> {
    let what = T::WHAT;
    let (&found, body) = bytes.split_first().ok_or(CodecError::Empty { what })?;
    if !(T::VERSION..=T::VERSION_MAX).contains(&found) {
        return Err(CodecError::Version { what, found, expected: T::VERSION_MAX });
    }
    decode_body(what, body)
}

thread_local! {
    /// The bytes that are being decoded, for [`part`].
    static WHOLE: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Runs `decode`, which should read from `whole`. Fields with the [`part`] encoding then become zero-copy slices of
/// `whole`.
pub fn in_parts<T>(whole: &Bytes, decode: impl FnOnce() -> T) -> T {
    let before = WHOLE.replace(whole.clone());
    let decoded = decode();
    WHOLE.set(before);
    decoded
}

/// For `#[serde(with = "part")]` on fields of type [`Bytes`]: decodes them without copying.
pub mod part {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Bytes, WHOLE};

    /// Encodes the bytes as serde does by default.
    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    /// Returns a slice of the buffer given to [`in_parts`](super::in_parts), or a copy if the input lies outside it.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        let part = <&[u8]>::deserialize(deserializer)?;
        Ok(WHOLE.with_borrow(|whole| {
            if whole.as_ptr_range().contains(&part.as_ptr()) {
                whole.slice_ref(part)
            } else {
                Bytes::copy_from_slice(part)
            }
        }))
    }
}

/// Decodes a value without a version byte. The value must span all of `body`. `what` names it in errors.
///
/// # Errors
/// If the bytes are corrupt, truncated or followed by trailing bytes.
pub fn decode_body<T: DeserializeOwned>(what: &'static str, body: &[u8]) -> Result<T, CodecError> {
    let (value, used) = bincode::serde::borrow_decode_from_slice(body, config())
        .map_err(|source| CodecError::Damaged { what, source: Box::new(source) })?;
    match body.len() - used {
        0 => Ok(value),
        extra => Err(CodecError::Trailing { what, extra }),
    }
}

/// Decodes a tuple of numbers, arrays, strings and byte strings, which is encoded like a struct or variant with those
/// fields. Returns the tuple and the remaining bytes, or `None` if the bytes are corrupt or truncated.
///
/// This is several times faster than serde, so the most frequent values use it.
#[must_use]
pub fn decode_fields<'a, T: bincode::BorrowDecode<'a, ()>>(bytes: &'a [u8]) -> Option<(T, &'a [u8])> {
    let (fields, used) = bincode::borrow_decode_from_slice(bytes, config()).ok()?;
    Some((fields, &bytes[used..]))
}

/// Buffer size for [`encode_numbers`]. A `u64` takes at most 9 bytes.
const NUMBERS_BYTES_MAX: usize = 64;

/// Appends a small tuple of numbers to `buffer`, in the encoding that [`decode_fields`] reads.
///
/// # Panics
/// If the numbers take more than 64 bytes.
pub fn encode_numbers(numbers: impl bincode::Encode, buffer: &mut impl BufMut) {
    let mut bytes = [0; NUMBERS_BYTES_MAX];
    let used = bincode::encode_into_slice(numbers, &mut bytes, bincode::config::standard());
    buffer.put_slice(&bytes[..used.expect("a few numbers fit into 64 bytes")]);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Sample {
        number: u64,
        text: String,
        bytes: Vec<u8>,
    }

    impl Format for Sample {
        const WHAT: &'static str = "sample";
        const VERSION: u8 = 3;
    }

    proptest! {
        #[test]
        fn encoded_values_round_trip(number: u64, text: String, bytes: Vec<u8>) {
            let sample = Sample { number, text, bytes };
            prop_assert_eq!(decode::<Sample>(&encode(&sample)).unwrap(), sample);
        }

        #[test]
        fn random_bytes_never_panic(bytes: Vec<u8>) {
            let _ = decode::<Sample>(&bytes);
        }
    }

    #[test]
    fn byte_parts_are_shared_with_owned_input_and_copied_from_borrowed() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Parts(#[serde(with = "part")] Bytes, u64, #[serde(with = "part")] Bytes);
        impl Format for Parts {
            const WHAT: &'static str = "parts";
        }
        let parts = Parts("one".into(), 7, Bytes::new());
        let whole = Bytes::from(encode(&parts));
        let decoded: Parts = in_parts(&whole, || decode(&whole)).unwrap();
        assert_eq!(decoded, parts);
        assert!(whole.as_ptr_range().contains(&decoded.0.as_ptr()), "it was copied");
        let copied: Parts = decode(&whole).unwrap();
        assert_eq!(copied, parts);
        assert!(!whole.as_ptr_range().contains(&copied.0.as_ptr()));
    }

    #[test]
    fn another_version_is_refused_by_number() {
        for version in [2, 9] {
            let error = decode::<Sample>(&[version, 0, 0, 0]).unwrap_err().to_string();
            let expected =
                format!("sample: format version {version}, this program reads 3; use the program that wrote it");
            assert_eq!(error, expected);
        }
    }

    #[test]
    fn truncated_and_trailing_bytes_are_refused() {
        let whole = encode(&Sample { number: 1, text: "a".into(), bytes: vec![1, 2] });
        for cut in 0..whole.len() {
            assert!(decode::<Sample>(&whole[..cut]).is_err(), "a value cut at {cut} was taken");
        }
        let longer = [&whole[..], &[0]].concat();
        assert!(matches!(decode::<Sample>(&longer), Err(CodecError::Trailing { extra: 1, .. })));
    }

    #[test]
    fn excessive_length_is_refused() {
        // The version, the number 0, and then a string with a length of 2^64 - 1 bytes.
        let bomb = [&[3, 0, 253][..], &[0xff; 8], &[0; 32]].concat();
        assert!(matches!(decode::<Sample>(&bomb), Err(CodecError::Damaged { .. })));
    }
}
