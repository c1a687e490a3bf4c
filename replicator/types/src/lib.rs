//! Types that all layers share: log positions, identities, and the binary codec.
//!
//! This crate has only plain values: no files, network or clock. It lets the chain protocol, the state machine and the
//! storage share types without depending on each other.

pub mod codec;
mod disk;
mod identity;
mod link;
pub mod planted;
mod position;
mod user;

pub use disk::{SLOW_FLUSH, STALLED_FLUSH};
pub use identity::{ClusterId, Digest, DiskId, FetchId, HexError, Lineage, LoginHash, ModuleHash, Seed, SessionId};
pub use link::transmission_time;
pub use planted::is_planted;
pub use position::{Epoch, Incarnation, LogIndex, Position, Sequence};
pub use user::{USER_BYTES_MAX, User, UserTooLong};

/// This program's feature level, which determines the messages, log entries and rules that it supports
/// (`docs/operations/upgrading.md`, "Feature levels").
///
/// Raise it once per release that adds a kind of message or log entry, or a rule that changes results. Messages begin with
/// their sender's level, so every node knows its peers' levels. The cluster's level is part of the replicated state.
pub const FEATURE_LEVEL: u8 = 7;

/// The lowest feature level at which a node serves clients. Every program that may share a cluster with this program
/// knows it, so a node raises a lower level at once. Each log begins below the floor, and is replayed by those rules.
pub const LEVEL_FLOOR: u8 = 6;
