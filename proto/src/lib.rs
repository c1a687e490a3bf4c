//! Generated types and services of `replicator.v1` and `chat.v1`. The .proto files beside this crate are the reference.
//!
//! The chat module is built for wasm without the `grpc` feature, and then sees `chat.v1` alone.
#![allow(missing_docs, unreachable_pub, clippy::all)]

/// Messages of the chat application.
pub mod chat {
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/chat.v1.rs"));

        impl From<chat_push::Event> for ChatPush {
            fn from(event: chat_push::Event) -> Self {
                Self { event: Some(event), previous_id: 0 }
            }
        }
    }
}

/// The services of a node.
#[cfg(feature = "grpc")]
pub mod replicator {
    pub mod v1 {
        tonic::include_proto!("replicator.v1");

        /// The encoded descriptors of these services, for gRPC server reflection.
        pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/replicator.bin"));
    }
}

/// gRPC metadata key by which the caller of a membership change says that it retries while the change is pending. The
/// node then returns at once instead of blocking, with an error that has the same key.
#[cfg(feature = "grpc")]
pub const WAITING_KEY: &str = "replicator-waiting";

/// gRPC metadata key by which a node marks its rejection of a membership change or a transfer. The status code alone
/// may also stand for a lost response.
#[cfg(feature = "grpc")]
pub const REFUSED_KEY: &str = "replicator-refused";

/// gRPC metadata key by which the caller of `Query` says that it compares the responses of several replicas. The
/// query's seed is then all zeros, so that its random numbers are the same on every replica.
#[cfg(feature = "grpc")]
pub const VOTE_KEY: &str = "replicator-vote";

#[cfg(feature = "grpc")]
mod error;

/// Converts cursors, which are positions of events, to text and back: `LINEAGE/INDEX/ORDINAL`.
#[cfg(feature = "grpc")]
mod cursor {
    use std::{fmt, str::FromStr};

    use super::replicator::v1::Cursor;

    impl fmt::Display for Cursor {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "{}/{}/{}", self.lineage, self.log_index, self.ordinal)
        }
    }

    impl FromStr for Cursor {
        type Err = String;

        fn from_str(text: &str) -> Result<Self, String> {
            let numbers: Vec<u64> = text.split('/').map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
            let read = match numbers[..] {
                [lineage, log_index, ordinal] => {
                    ordinal.try_into().ok().map(|ordinal| Self { lineage, log_index, ordinal })
                }
                _ => None,
            };
            read.ok_or_else(|| "a cursor is three numbers, such as 1/4711/0".to_owned())
        }
    }

    #[test]
    fn cursor_text_round_trips() {
        let cursor = Cursor { lineage: 1, log_index: 4_711, ordinal: 2 };
        assert_eq!((cursor.to_string().as_str(), "1/4711/2".parse()), ("1/4711/2", Ok(cursor)));
        for bad in ["", "1", "1/2", "1/2/x", "1/2/3/4", "1/2/4294967296"] {
            assert!(bad.parse::<Cursor>().is_err(), "{bad}");
        }
    }
}

/// Serialises fields that have a special form in JSON.
#[cfg(feature = "grpc")]
mod json {
    use serde::Serializer;

    use super::replicator::v1::{ChangeOutcome, ModuleState, NodeState};

    pub(super) fn hex<S: Serializer>(value: &impl std::fmt::LowerHex, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&format_args!("{value:016x}"))
    }

    pub(super) fn node_state<S: Serializer>(state: &i32, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&NodeState::try_from(*state).unwrap_or_default().word())
    }

    pub(super) fn module_state<S: Serializer>(state: &i32, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&ModuleState::try_from(*state).unwrap_or_default().word())
    }

    pub(super) fn change_outcome<S: Serializer>(outcome: &i32, out: S) -> Result<S::Ok, S::Error> {
        let name = ChangeOutcome::try_from(*outcome).unwrap_or_default().as_str_name();
        out.serialize_str(&name.trim_start_matches("CHANGE_OUTCOME_").to_lowercase())
    }

    impl NodeState {
        /// Returns the state's name as commands print it, such as `primary`.
        pub fn word(self) -> String {
            self.as_str_name().trim_start_matches("NODE_STATE_").to_lowercase()
        }
    }

    impl ModuleState {
        /// Returns the state's name as commands print it, such as `ready`.
        pub fn word(self) -> String {
            self.as_str_name().trim_start_matches("MODULE_STATE_").to_lowercase()
        }
    }
}
