//! Identifies individual limits, for log entries and CLI commands that change only some limits.

use serde::{Deserialize, Serialize};

use super::Limits;

/// Identifies a field of [`Limits`], or [`Limit::KeptReplyBytes`], which isn't part of the genesis entry. Log entries
/// encode variants by index, so add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    ApplyFuel,
    QueryFuel,
    MemoryPages,
    RequestBytes,
    OutputBytes,
    Sessions,
    SessionWindow,
    TickUs,
    SessionTtlMaxUs,
    SessionTtlUs,
    RetainedPushBytes,
    SnapshotFuel,
    RestoreFuel,
    ChunkBytes,
    /// Maximum total size in bytes of the stored replies of all sessions, from feature level 2 on. From level 4 on,
    /// each reply counts 256 extra bytes. Pending fetches have a separate budget of the same size. Range: 64 KiB to 64
    /// GiB. Default: `max(memory limit / 4, output_bytes)`.
    KeptReplyBytes,
}

impl Limit {
    /// All limits, in the order in which they are checked.
    pub const ALL: [Self; 15] = [
        Self::ApplyFuel,
        Self::QueryFuel,
        Self::MemoryPages,
        Self::RequestBytes,
        Self::OutputBytes,
        Self::Sessions,
        Self::SessionWindow,
        Self::TickUs,
        Self::SessionTtlMaxUs,
        Self::SessionTtlUs,
        Self::RetainedPushBytes,
        Self::SnapshotFuel,
        Self::RestoreFuel,
        Self::ChunkBytes,
        Self::KeptReplyBytes,
    ];

    /// Returns the limit's name in snake case, which matches its field in [`Limits`].
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ApplyFuel => "apply_fuel",
            Self::QueryFuel => "query_fuel",
            Self::MemoryPages => "memory_pages",
            Self::RequestBytes => "request_bytes",
            Self::OutputBytes => "output_bytes",
            Self::Sessions => "sessions",
            Self::SessionWindow => "session_window",
            Self::TickUs => "tick_us",
            Self::SessionTtlMaxUs => "session_ttl_max_us",
            Self::SessionTtlUs => "session_ttl_us",
            Self::RetainedPushBytes => "retained_push_bytes",
            Self::SnapshotFuel => "snapshot_fuel",
            Self::RestoreFuel => "restore_fuel",
            Self::ChunkBytes => "chunk_bytes",
            Self::KeptReplyBytes => "kept_reply_bytes",
        }
    }

    /// Returns the limit's CLI name, and the factor from the CLI's unit to the limit's unit. For example, `tick_us`
    /// gives `("tick_ms", 1_000)`.
    #[must_use]
    pub fn for_operators(self) -> (String, u64) {
        match self.name().strip_suffix("_us") {
            Some(time) => (format!("{time}_ms"), 1_000),
            None => (self.name().to_owned(), 1),
        }
    }

    /// Looks up a limit by its CLI `name`, and converts `value` from the CLI's unit to the limit's unit.
    #[must_use]
    pub fn from_operators(name: &str, value: u64) -> Option<(Self, u64)> {
        let mut named = Self::ALL.into_iter().map(|limit| (limit, limit.for_operators()));
        let (limit, (_, unit)) = named.find(|(_, (known, _))| known == name)?;
        Some((limit, value.saturating_mul(unit)))
    }
}

impl Limits {
    /// Returns the value of `limit`. None for [`Limit::KeptReplyBytes`], which isn't a field of [`Limits`].
    #[must_use]
    pub fn get(&self, limit: Limit) -> Option<u64> {
        Some(match limit {
            Limit::ApplyFuel => self.apply_fuel,
            Limit::QueryFuel => self.query_fuel,
            Limit::MemoryPages => self.memory_pages.into(),
            Limit::RequestBytes => self.request_bytes.into(),
            Limit::OutputBytes => self.output_bytes.into(),
            Limit::Sessions => self.sessions.into(),
            Limit::SessionWindow => self.session_window.into(),
            Limit::TickUs => self.tick_us,
            Limit::SessionTtlMaxUs => self.session_ttl_max_us,
            Limit::SessionTtlUs => self.session_ttl_us,
            Limit::RetainedPushBytes => self.retained_push_bytes,
            Limit::SnapshotFuel => self.snapshot_fuel,
            Limit::RestoreFuel => self.restore_fuel,
            Limit::ChunkBytes => self.chunk_bytes.into(),
            Limit::KeptReplyBytes => return None,
        })
    }

    /// Sets `limit` without checking its range. Ignores [`Limit::KeptReplyBytes`], which isn't a field of [`Limits`]. A
    /// value that overflows a `u32` field saturates, so that [`Limits::validate`] rejects it.
    pub fn set(&mut self, limit: Limit, value: u64) {
        let short = u32::try_from(value).unwrap_or(u32::MAX);
        match limit {
            Limit::ApplyFuel => self.apply_fuel = value,
            Limit::QueryFuel => self.query_fuel = value,
            Limit::MemoryPages => self.memory_pages = short,
            Limit::RequestBytes => self.request_bytes = short,
            Limit::OutputBytes => self.output_bytes = short,
            Limit::Sessions => self.sessions = short,
            Limit::SessionWindow => self.session_window = short,
            Limit::TickUs => self.tick_us = value,
            Limit::SessionTtlMaxUs => self.session_ttl_max_us = value,
            Limit::SessionTtlUs => self.session_ttl_us = value,
            Limit::RetainedPushBytes => self.retained_push_bytes = value,
            Limit::SnapshotFuel => self.snapshot_fuel = value,
            Limit::RestoreFuel => self.restore_fuel = value,
            Limit::ChunkBytes => self.chunk_bytes = short,
            Limit::KeptReplyBytes => {}
        }
    }
}

/// Error for a limit whose `value` is outside `min..=max`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("limit {} is {value}; set it to at least {min} and at most {max}", limit.name())]
pub struct LimitOutOfRange {
    pub limit: Limit,
    pub value: u64,
    pub min: u64,
    pub max: u64,
}
