//! Log positions, session sequence numbers, and incarnation numbers.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the next number.
            ///
            /// # Panics
            /// At `u64::MAX`, which no cluster reaches.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// The index of a log entry, beginning with 0. It serves as the cluster's logical clock.
    LogIndex
}
counter! {
    /// Identifies the period of one primary: Raft's term in majority mode, or the number of the chain's configuration.
    /// Never decreases.
    Epoch
}
counter! {
    /// A request's sequence number within its session, starting at 1.
    Sequence
}
counter! {
    /// The number of times that a node has started on its data directory. Incremented and fsynced at each start, before
    /// the node sends anything, so that peers can detect a stale copy of the directory (safety rule 2).
    Incarnation
}

/// Identifies a log entry. Two logs that share a position are identical up to it (Raft's log matching property).
///
/// Positions are ordered by epoch first, so the log with the greatest last position is the most up to date, whatever
/// its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Position {
    /// The epoch in which the entry was first written.
    pub epoch: Epoch,
    pub index: LogIndex,
}

impl LogIndex {
    /// Returns the index that follows `position`, or 0 for `None`.
    #[must_use]
    pub fn after(position: Option<Position>) -> Self {
        position.map_or(Self(0), |position| position.index.next())
    }
}

impl Position {
    #[must_use]
    pub const fn new(epoch: u64, index: u64) -> Self {
        Self { epoch: Epoch(epoch), index: LogIndex(index) }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.epoch)
    }
}
