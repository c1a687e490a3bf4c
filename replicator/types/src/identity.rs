//! Ids and hashes. All are displayed and parsed as hexadecimal.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The error from parsing a string that isn't the hexadecimal form of an id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected} hexadecimal digits, got {got:?}")]
pub struct HexError {
    expected: usize,
    got: String,
}

fn parse_hex<const N: usize>(text: &str) -> Result<[u8; N], HexError> {
    let bytes = base16ct::mixed::decode_vec(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| HexError { expected: 2 * N, got: text.to_owned() })
}

macro_rules! hexadecimal {
    ($name:ident, $from_hex:expr) => {
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl FromStr for $name {
            type Err = HexError;

            fn from_str(text: &str) -> Result<Self, HexError> {
                parse_hex(text).map($from_hex)
            }
        }
    };
}

macro_rules! byte_identity {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub [u8; $len]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&base16ct::lower::encode_string(&self.0))
            }
        }

        hexadecimal!($name, Self);

        impl TryFrom<&[u8]> for $name {
            type Error = std::array::TryFromSliceError;

            fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
                bytes.try_into().map(Self)
            }
        }
    };
}

macro_rules! number_identity {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        hexadecimal!($name, |bytes| Self(u64::from_be_bytes(bytes)));
    };
}

byte_identity! {
    /// The random id of a cluster, chosen when the cluster is created.
    ClusterId, 16
}
byte_identity! {
    /// The id of a client's session: 4 bytes of the [`Lineage`], then 12 bytes hashed from the opening entry's seed and
    /// index. It is a secret, because anyone who knows it can use the session.
    SessionId, 16
}
byte_identity! {
    /// The SHA-256 of a wasm module.
    ModuleHash, 32
}
byte_identity! {
    /// The SHA-256 of a login's secret. Only the browser that has logged in knows the secret.
    LoginHash, 32
}
byte_identity! {
    /// Random bytes that a node puts into each log entry that it creates. They are the wasm module's only source of
    /// randomness, and identify the entry across retries, before it has a log index.
    Seed, 16
}
byte_identity! {
    /// The id of a fetch, an HTTP request that the cluster makes for the module: a truncated SHA-256 of the originating
    /// entry's seed and index, and the fetch's ordinal. The seed makes it unguessable, and unique even across
    /// recoveries.
    FetchId, 16
}
impl SessionId {
    /// Length of a session id's prefix, which holds the low bytes of the [`Lineage`] in little-endian order.
    pub const LINEAGE_BYTES: usize = 4;

    /// Returns true if the session was opened in `lineage`, judging by the id's prefix.
    #[must_use]
    pub fn is_of(&self, lineage: Lineage) -> bool {
        self.0[..Self::LINEAGE_BYTES] == lineage.0.to_le_bytes()[..Self::LINEAGE_BYTES]
    }
}

number_identity! {
    /// A replica's id, chosen at random when its data directory is created. A node with a new or wiped directory is
    /// therefore a different voter (safety rule 1).
    DiskId
}
number_identity! {
    /// The id of a cluster's log history. A recovery or restore may lose acknowledged writes, so it starts a new
    /// lineage (safety rule 3).
    Lineage
}
number_identity! {
    /// A running hash of a state machine's results, or a hash of its state. Replicas with different digests at the same
    /// log index have diverged.
    Digest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_forms_round_trip() {
        let session = SessionId([0xab; 16]);
        assert_eq!(session.to_string().parse(), Ok(session));
        let disk = DiskId(0x0123_4567_89ab_cdef);
        assert_eq!(disk.to_string(), "0123456789abcdef");
        assert_eq!(disk.to_string().parse(), Ok(disk));
    }

    #[test]
    fn invalid_hexadecimal_is_refused() {
        for text in ["", "0", "0123456789abcdeg", "0123456789abcdef0", "+123456789abcdef", "０１２３"] {
            assert!(text.parse::<DiskId>().is_err(), "{text:?} was taken");
        }
    }
}
