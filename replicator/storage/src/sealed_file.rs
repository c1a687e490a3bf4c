//! The format of small files that hold one value: 8 magic bytes, the body's length as a big-endian `u32`, the body
//! ([`codec`]), and the SHA-256 of everything before it.

use std::path::Path;

use replicator_types::codec::{self, CodecError, Format};
use sha2::{Digest, Sha256};

use crate::StorageError;

const CHECKSUM_BYTES: usize = 32;

pub(crate) fn encode<T: Format>(magic: &[u8; 8], value: &T) -> Vec<u8> {
    let body = codec::encode(value);
    let length = u32::try_from(body.len()).expect("a value of a few names and numbers is far below 4 GiB");
    let mut bytes = [&magic[..], &length.to_be_bytes(), &body].concat();
    let checksum = Sha256::digest(&bytes);
    bytes.extend_from_slice(&checksum);
    bytes
}

/// Verifies and decodes a file written by [`encode`]. If the file is corrupt, `damaged` builds the error from a
/// description.
pub(crate) fn decode<T: Format>(
    magic: &[u8; 8],
    path: &Path,
    bytes: &[u8],
    damaged: impl Fn(String) -> StorageError,
) -> Result<T, StorageError> {
    let Some((content, checksum)) = bytes.split_last_chunk::<CHECKSUM_BYTES>() else {
        return Err(damaged("the file is too short".into()));
    };
    if Sha256::digest(content)[..] != checksum[..] {
        return Err(damaged("its checksum doesn't match".into()));
    }
    let Some((length, body)) = content.strip_prefix(magic).and_then(|rest| rest.split_first_chunk::<4>()) else {
        return Err(damaged(format!("it is no {}", T::WHAT)));
    };
    if u32::from_be_bytes(*length) as usize != body.len() {
        return Err(damaged("its length doesn't match".into()));
    }
    codec::decode(body).map_err(|source| match source {
        CodecError::Version { .. } => StorageError::version(path)(source),
        other => StorageError::misread(path, other.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    struct Value<T>(T);

    impl<T: Serialize + serde::de::DeserializeOwned> Format for Value<T> {
        const WHAT: &'static str = "value";
    }

    #[test]
    fn undecodable_value_with_a_right_checksum_is_no_damage() {
        let (magic, path) = (b"RPLTEST\n", Path::new("file"));
        let damaged = |what| StorageError::damaged(path, None, what);
        let decoded = decode::<Value<bool>>(magic, path, &encode(magic, &Value(7_u8)), damaged);
        assert!(matches!(decoded, Err(StorageError::Misread { .. })), "{decoded:?}");
    }
}
