//! Types that all layers share: log positions, identities, and the binary codec.
//!
//! This crate has only plain values: no files, network or clock. The chain protocol, the machine and the storage don't
//! depend on each other, and share these types.

pub mod codec;
mod disk;
mod identity;
mod link;
pub mod planted;
mod position;
mod user;

pub use disk::{SLOW_FLUSH, STALLED_FLUSH};
pub use identity::{ClusterId, Digest, DiskId, FetchId, HexError, Lineage, LoginHash, ModuleHash, Seed, SessionId};
pub use link::crossing_time;
pub use planted::is_planted;
pub use position::{Epoch, Incarnation, LogIndex, Position, Sequence};
pub use user::{USER_BYTES_MAX, User, UserTooLong};

/// The feature level of this program: which messages, log entries and rules it knows (`docs/operations/upgrading.md`, "Feature
/// levels").
///
/// The releases before there were levels have level 1. Raise it once per release that adds a kind of message or log
/// entry, or a rule that changes results. Messages begin with the level of their sender, so every node knows its peers'
/// levels. The cluster's level is a part of the machine's state.
pub const FEATURE_LEVEL: u8 = 6;
