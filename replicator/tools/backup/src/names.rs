//! Object names (`docs/formats.md`). They hold enough metadata to plan a restore without reading any object.

use std::fmt;

use replicator_types::{ClusterId, Lineage};
use ring::digest::{SHA256, digest};

use crate::Moment;

/// Identifies a backup history. Each history has its own folder in a store, so a restored cluster can't overwrite the
/// backup it came from. A clone shares its original's id and lineage, so a forked history gets a random `lineage` here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryId {
    pub cluster: ClusterId,
    pub lineage: Lineage,
}

impl HistoryId {
    pub(crate) fn parse(folder: &str) -> Option<Self> {
        let (cluster, lineage) = folder.split_once('-')?;
        Some(Self { cluster: cluster.parse().ok()?, lineage: lineage.parse().ok()? })
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.cluster, self.lineage)
    }
}

/// Identifies a saved snapshot that is stored in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseName {
    /// Index of the last entry that the state includes.
    pub(crate) index: u64,
    /// The log's timestamp at `index`, in microseconds since the Unix epoch.
    pub(crate) time_us: i64,
    /// The running digest of the state.
    pub(crate) digest: u64,
    /// The [`engine_id`] of the wasm engine that can load the snapshot.
    pub(crate) engine: u32,
    /// The first 8 bytes of the snapshot file's checksum. Two snapshots of one state are different files, whose parts
    /// must not mix.
    pub(crate) seal: u64,
    pub(crate) parts: u32,
}

/// The name of a log piece: the object that holds the entries `first..=last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PieceName {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The log's timestamp at `last`, in microseconds since the Unix epoch.
    pub(crate) time_us: i64,
}

impl PieceName {
    /// Returns the state after the last entry.
    pub(crate) const fn moment(self) -> Moment {
        Moment { log_index: self.last, time_us: self.time_us }
    }
}

/// A marker that the entries `first..=last` are intentionally absent, and that a base snapshot exists at `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Gap {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// The name of an object below the folder of its history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectName {
    /// A part of a base snapshot, numbered from 1.
    Part(BaseName, u32),
    Piece(PieceName),
    Gap(Gap),
}

impl ObjectName {
    /// Parses an object name. Returns `None` unless the name is in canonical form.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let index = |digits: &str| digits.parse::<i64>().ok().map(i64::unsigned_abs);
        let name = match text.split(['/', '-']).collect::<Vec<_>>()[..] {
            ["base", last, time, digest, engine, seal, part, "of", parts] => {
                let (engine, seal) = (u32::from_str_radix(engine, 16).ok()?, u64::from_str_radix(seal, 16).ok()?);
                let digest = u64::from_str_radix(digest, 16).ok()?;
                let (time_us, parts) = (time.parse().ok()?, parts.parse().ok()?);
                Self::Part(BaseName { index: index(last)?, time_us, digest, engine, seal, parts }, part.parse().ok()?)
            }
            ["log", last, first, time] => {
                Self::Piece(PieceName { first: index(first)?, last: index(last)?, time_us: time.parse().ok()? })
            }
            ["gap", last, first] => Self::Gap(Gap { first: index(first)?, last: index(last)? }),
            _ => return None,
        };
        let is_possible = match name {
            Self::Part(base, part) => (1..=base.parts).contains(&part),
            Self::Piece(PieceName { first, last, .. }) | Self::Gap(Gap { first, last }) => first <= last,
        };
        (is_possible && name.to_string() == text).then_some(name)
    }

    /// Returns the index up to which this object is needed: it can be deleted once the oldest base snapshot has a
    /// higher index.
    pub(crate) const fn needed_until(self) -> u64 {
        match self {
            Self::Part(base, _) => base.index,
            Self::Piece(piece) => piece.last.saturating_sub(1),
            Self::Gap(gap) => gap.last,
        }
    }
}

impl fmt::Display for ObjectName {
    /// Writes the last index first, zero-padded, so that a listing can start at the piece that contains a given entry.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Part(BaseName { index, time_us, digest, engine, seal, parts }, part) => {
                write!(f, "base/{index:020}-{time_us}-{digest:016x}-{engine:08x}-{seal:016x}-{part}-of-{parts}")
            }
            Self::Piece(PieceName { first, last, time_us }) => write!(f, "log/{last:020}-{first}-{time_us}"),
            Self::Gap(Gap { first, last }) => write!(f, "gap/{last:020}-{first}"),
        }
    }
}

/// Shortens the fingerprint of a wasm engine for the name of a base.
pub(crate) fn engine_id(fingerprint: &str) -> u32 {
    u32::from_be_bytes(*digest(&SHA256, fingerprint.as_bytes()).as_ref().first_chunk().expect("a SHA-256 has 32 bytes"))
}
