//! Records which messages were shown, so that none is shown twice.

use std::collections::BTreeSet;

/// Ids of the shown messages. Pushed messages arrive in ascending order, but `/read` and the start of the interactive
/// mode can show messages before they are pushed.
#[derive(Debug, Default)]
pub(super) struct ShownMessages {
    /// All messages up to this id count as shown, and aren't shown again when they are pushed.
    pushed: u64,
    /// Ids above `pushed` that were already displayed, before their push arrived.
    ahead: BTreeSet<u64>,
}

impl ShownMessages {
    /// Records a message that was displayed by `/read`, so that its push isn't displayed again.
    pub(super) fn asked_for(&mut self, id: u64) {
        if id > self.pushed {
            self.ahead.insert(id);
        }
    }

    /// Records a pushed message. Returns whether it must be shown.
    pub(super) fn is_new(&mut self, id: u64) -> bool {
        if id <= self.pushed {
            return false;
        }
        self.pushed = id;
        let was_shown = self.ahead.contains(&id);
        self.ahead.retain(|&ahead| ahead > id);
        !was_shown
    }

    /// The id up to which all pushed messages were shown.
    pub(super) fn last(&self) -> u64 {
        self.pushed
    }

    /// Counts all messages up to `id` as displayed. Called with the newest id of a fetch.
    pub(super) fn begin(&mut self, id: u64) {
        self.pushed = self.pushed.max(id);
        self.ahead = self.ahead.split_off(&self.pushed.saturating_add(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_shown_once() {
        let mut shown = ShownMessages::default();
        shown.begin(3);
        assert!(!shown.is_new(3), "it came before");
        assert!(shown.is_new(4));
        assert!(!shown.is_new(4), "pushed twice");
        shown.asked_for(7);
        assert!(shown.is_new(6), "another one was shown ahead of it");
        assert!(!shown.is_new(7), "it was asked for");
        assert!(shown.is_new(8));
        assert_eq!((shown.last(), shown.ahead.len()), (8, 0));
    }
}
