//! Selects which version of the module is built. Two packages build versions 1 and 4 from the same source; the
//! package's major version decides.
//!
//! | package | version | schema | reads | |
//! |---|---|---|---|---|
//! | `chat-v1-module` | 1 | 1 | 1 to 4 | messages from one account to another |
//! | (released earlier) | 2 | 2 | 1, 2 | reactions, editing |
//! | (released earlier) | 3 | 3 | 1 to 3 | conversations, groups, files, devices |
//! | `chat-module` | 4 | 4 | 1 to 4 | mentions, muted conversations, names that can't look alike |
//!
//! A cluster can upgrade from any earlier version to version 4, and roll back to version 1. A rollback loses the data
//! that version 1 doesn't support (see the README). Version 1 rejects later versions' requests as unknown.

pub(crate) const IS_V1: bool = matches!(env!("CARGO_PKG_VERSION_MAJOR").as_bytes(), b"1");

/// Format of the snapshots that this version writes, see `snapshot.rs`.
pub(crate) const SCHEMA: u32 = if IS_V1 { 1 } else { 4 };
/// Other snapshot formats that this version reads.
pub(crate) const ACCEPTS_FROM: &[u32] = if IS_V1 { &[2, 3, 4] } else { &[1, 2, 3] };
