//! Collects the state changes of applied entries, until the live query task takes them.

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use replicator_machine::{AppliedEntry, Outcome, StatePart};
use replicator_types::LogIndex;

/// Maximum number of individually recorded changes. On overflow, everything counts as changed, so a node without live
/// queries soon stops collecting. A call with tables names up to 500 parts, and a tick runs up to 1,000 timers.
const CHANGES_MAX: usize = 262_144;

/// Something that the result of a query can depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dependency {
    /// Any log entry. A query that declares no read set depends on this.
    AnyEntry,
    /// The passing of time without log entries. A query that declares no read set depends on this, unless its result is
    /// known not to depend on the time.
    Time,
    /// The closing or expiry of any session. A query that belongs to a session depends on this.
    SessionEnd,
    Part(StatePart),
}

/// What has changed since the last [`StateChanges::take`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TakenChanges {
    /// True if any query result may have changed. `named` is then empty.
    pub(crate) is_everything: bool,
    /// Each changed dependency, with the index of the entry that changed it.
    pub(crate) named: Vec<(Dependency, LogIndex)>,
    /// Index of the last entry with a recorded change, or 0 if there is none.
    pub(crate) last: LogIndex,
}

impl TakenChanges {
    fn add(&mut self, changed: Dependency, index: LogIndex) {
        self.last = index;
        if self.named.len() >= CHANGES_MAX {
            self.add_everything();
        } else if !self.is_everything {
            self.named.push((changed, index));
        }
    }

    fn add_everything(&mut self) {
        (self.is_everything, self.named) = (true, Vec::new());
    }
}

/// Buffers state changes for live queries. Clones share the buffer.
///
/// Invariant: an entry's changes are recorded before its index is published as applied.
#[derive(Clone, Default)]
pub(crate) struct StateChanges(Arc<Mutex<TakenChanges>>);

impl StateChanges {
    #[inline]
    #[deny(clippy::wildcard_enum_match_arm, reason = "each new outcome needs a decision")]
    pub(crate) fn record(&self, index: LogIndex, applied: &AppliedEntry) {
        match applied.outcome {
            Outcome::Executed { .. }
            | Outcome::Refused(_)
            | Outcome::SessionOpened { .. }
            | Outcome::Kept { .. }
            | Outcome::Ticked { expired: 0 }
            | Outcome::LoggedIn
            | Outcome::LoggedOut { .. }
            | Outcome::ActivationRefused(_)
            | Outcome::LimitsRefused(_)
            | Outcome::UpgradeRefused { .. }
            | Outcome::FetchMarked { .. }
            | Outcome::FetchHoldSet
            | Outcome::FetchAnswered { .. } => {}
            Outcome::SessionClosed { .. } | Outcome::Ticked { .. } => self.lock().add(Dependency::SessionEnd, index),
            // These entries can change any query result, and the module declares no changed parts for them.
            Outcome::Genesis
            | Outcome::Recovered { .. }
            | Outcome::Activated { .. }
            | Outcome::Upgraded
            | Outcome::SetBack { .. }
            | Outcome::LevelRaised { .. }
            | Outcome::LimitsSet
            | Outcome::AppConfigSet
            | Outcome::Erased => {
                let mut changes = self.lock();
                changes.last = index;
                changes.add_everything();
            }
        }
        let mut changes = None;
        for part in applied.pushes.iter().filter_map(StatePart::named_by) {
            changes.get_or_insert_with(|| self.lock()).add(Dependency::Part(part), index);
        }
    }

    /// Marks everything as changed, because the state machine is replaced or no longer trusted.
    pub(super) fn record_everything(&self) {
        self.lock().add_everything();
    }

    pub(crate) fn take(&self) -> TakenChanges {
        let taken: TakenChanges = mem::take(&mut *self.lock());
        if taken.is_everything {
            assert_eq!(taken.named.len(), 0, "changes are named although everything has changed");
        }
        taken
    }

    fn lock(&self) -> MutexGuard<'_, TakenChanges> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use replicator_machine::Push;

    use super::*;

    fn tick_that_changes_a_part() -> AppliedEntry {
        let push = |to: &[u8; 16]| Push { to: *to, payload: Bytes::new() };
        let pushes = vec![push(b"an event's topic"), push(b"rsm-part\x07\0\0\0\0\0\0\0")];
        AppliedEntry { pushes, ..Outcome::Ticked { expired: 0 }.into() }
    }

    #[test]
    fn entries_change_the_parts_that_they_name_and_end_sessions() {
        let changes = StateChanges::default();
        changes.record(LogIndex(3), &tick_that_changes_a_part());
        changes.record(LogIndex(4), &Outcome::Ticked { expired: 1 }.into());
        changes.record(LogIndex(5), &Outcome::Kept { existed: true }.into());
        let named = vec![(Dependency::Part(StatePart(7)), LogIndex(3)), (Dependency::SessionEnd, LogIndex(4))];
        assert_eq!(changes.take(), TakenChanges { is_everything: false, named, last: LogIndex(4) });
        assert_eq!(changes.take(), TakenChanges::default());
    }

    #[test]
    fn commands_of_operators_and_too_many_changes_change_everything() {
        let changes = StateChanges::default();
        let everything = |last| TakenChanges { is_everything: true, named: Vec::new(), last: LogIndex(last) };
        for outcome in [Outcome::LimitsSet, Outcome::AppConfigSet, Outcome::Erased, Outcome::Recovered { closed: 0 }] {
            changes.record(LogIndex(3), &outcome.into());
            assert_eq!(changes.take(), everything(3));
        }
        let (entry, last) = (tick_that_changes_a_part(), CHANGES_MAX as u64 + 2);
        (1..=last).for_each(|index| changes.record(LogIndex(index), &entry));
        assert_eq!(changes.take(), everything(last));
    }
}
