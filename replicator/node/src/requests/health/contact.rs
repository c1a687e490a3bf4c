//! Decides from confirmed read indexes whether the applied state is *current*: recent enough to authorize callers.
//!
//! Health checks get a read index every second. A *contact* is a series of read indexes without a gap in time, and with
//! the same state machine instance. The state is current while the contact lasts, once the contact's first index is
//! applied, and as long as the apply lag stays bounded.

use std::time::{Duration, Instant};

use replicator_types::LogIndex;

use crate::apply::AppliedState;

/// During a contact, the apply lag may reach one to two of these periods, so that a slow request doesn't block all
/// other calls. Beyond that lag, calls wait for the state machine to catch up.
const LAG_PERIOD: Duration = Duration::from_secs(5);

/// Tracks the *contact*: the current uninterrupted series of read indexes confirmed by a primary.
#[derive(Default)]
pub(in crate::requests) struct Contact {
    ends_at: Option<Instant>,
    /// Number of contacts that have begun since this node started.
    count: u64,
    /// The value of [`AppliedState::replacements`] during this contact.
    replacements: u64,
    /// The first read index since the node's start.
    first: Option<LogIndex>,
    /// The minimum applied index of a current state.
    required: LogIndex,
    /// When `required` may rise next, and to which index.
    next_required: Option<(Instant, LogIndex)>,
}

impl Contact {
    /// Records the read index `index`, and extends the contact until `ends_at`. Begins a new contact if the last
    /// contact has lapsed or the state machine was replaced.
    pub(super) fn confirm(&mut self, index: LogIndex, replacements: u64, ends_at: Instant, now: Instant) {
        if !self.lasts(replacements, now) {
            self.count += 1;
            self.replacements = replacements;
            self.required = self.required.max(index);
        }
        if let Some((_, due)) = self.next_required.take_if(|(due_at, _)| *due_at <= now) {
            self.required = self.required.max(due);
        }
        self.next_required.get_or_insert((now + LAG_PERIOD, index));
        self.first.get_or_insert(index);
        self.ends_at = self.ends_at.max(Some(ends_at));
    }

    pub(super) fn lasts(&self, replacements: u64, now: Instant) -> bool {
        Some(now) < self.ends_at && replacements == self.replacements
    }

    pub(in crate::requests) fn is_current(&self, state: &AppliedState, now: Instant) -> bool {
        self.lasts(state.replacements, now) && state.index() >= Some(self.required) && state.halted.is_none()
    }

    pub(in crate::requests) fn has_replayed(&self, applied: Option<LogIndex>) -> bool {
        self.first.is_some() && applied >= self.first
    }

    pub(in crate::requests) const fn count(&self) -> u64 {
        self.count
    }
}

#[cfg(test)]
mod tests {
    use replicator_types::Position;

    use super::*;

    fn applied(index: u64) -> AppliedState {
        let position = Some(Position { index: LogIndex(index), ..Position::default() });
        AppliedState { position, ..AppliedState::default() }
    }

    /// Returns a contact that has begun at second 0 with index 10, and a function from seconds to instants.
    fn begin() -> (Contact, impl Fn(u64) -> Instant) {
        let (mut contact, start) = (Contact::default(), Instant::now());
        assert!(!contact.is_current(&applied(10), start) && !contact.has_replayed(Some(LogIndex(10))));
        contact.confirm(LogIndex(10), 0, start + Duration::from_secs(2), start);
        (contact, move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn starting_node_must_reach_its_first_read_index() {
        let (contact, at) = begin();
        assert_eq!([9, 10].map(|index| contact.is_current(&applied(index), at(1))), [false, true]);
        assert_eq!([9, 10].map(|index| contact.has_replayed(Some(LogIndex(index)))), [false, true]);
    }

    #[test]
    fn answer_from_before_a_cut_makes_no_state_current() {
        let (mut contact, at) = begin();
        assert!(!contact.is_current(&applied(10), at(2)));
        contact.confirm(LogIndex(10), 0, at(1 + 2), at(4));
        assert!(!contact.is_current(&applied(10), at(4)));
        contact.confirm(LogIndex(30), 0, at(4 + 2), at(4));
        assert_eq!([29, 30].map(|index| contact.is_current(&applied(index), at(4))), [false, true]);
        assert!(contact.has_replayed(Some(LogIndex(10))), "local reads go on");
    }

    #[test]
    fn machine_from_an_image_needs_a_new_read_index() {
        let (mut contact, at) = begin();
        let loaded = |index| AppliedState { replacements: 1, ..applied(index) };
        assert!(!contact.is_current(&loaded(20), at(1)));
        contact.confirm(LogIndex(30), 1, at(1 + 2), at(1));
        assert_eq!([20, 30].map(|index| contact.is_current(&loaded(index), at(1))), [false, true]);
        assert_eq!(contact.count(), 2);
    }

    #[test]
    fn busy_machine_may_lag_only_for_some_seconds() {
        let (mut contact, at) = begin();
        for second in 1..=12 {
            contact.confirm(LogIndex(10 + second), 0, at(second + 2), at(second));
            assert_eq!(contact.is_current(&applied(10), at(second)), second < 10, "second {second}");
        }
        assert_eq!(contact.count(), 1);
    }
}
