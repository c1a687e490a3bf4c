//! Decides which unread messages of a conversation may be marked as read.
//!
//! A mark covers all earlier messages of its conversation. So a message may be marked only if it and all earlier unread
//! messages have been on the screen, including those that the terminal hasn't loaded.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use replicator_proto::chat::v1::{Conversation, Message, Messages};

/// The client's knowledge of one conversation's unread messages.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// The loaded messages that can't be marked yet, by id. The value is true once the message has been on the screen.
    loaded: BTreeMap<u64, bool>,
    /// The ids among which there may be unread messages that aren't loaded.
    skipped: Range<u64>,
    /// The messages whose marks were requested, but which the module's last count still includes.
    marked: BTreeSet<u64>,
}

impl Unread {
    /// Records a loaded message, unless it is read.
    pub(super) fn add(&mut self, message: &Message) {
        if message.unread && !self.marked.contains(&message.id) {
            self.loaded.entry(message.id).or_default();
        }
    }

    /// Records the page of the history before `before_id`, or the newest page if that is 0.
    pub(super) fn add_history(&mut self, page: &Messages, before_id: u64) {
        let covered = (if page.more { page.next_id } else { 0 })..(if before_id == 0 { u64::MAX } else { before_id });
        // A deletion may be missing from the feed, and a deleted message would never be drawn.
        let exists = |id: &u64| page.messages.binary_search_by_key(id, |message| message.id).is_ok();
        self.loaded.retain(|id, _| !covered.contains(id) || exists(id));
        page.messages.iter().for_each(|message| self.add(message));
        if covered.end >= self.skipped.end {
            self.skipped.end = self.skipped.end.min(covered.start);
        }
    }

    /// Records that the feed has skipped the messages `ids`, which are later than all that it has skipped before.
    pub(super) fn skip(&mut self, ids: Range<u64>) {
        self.skipped = if self.skipped.is_empty() { ids } else { self.skipped.start..ids.end };
    }

    /// Forgets a deleted message.
    pub(super) fn remove(&mut self, id: u64) {
        self.loaded.remove(&id);
        self.marked.remove(&id);
    }

    /// Forgets the messages that are read according to the module's `summary`, by a mark of any device.
    pub(super) fn update(&mut self, summary: &Conversation) {
        self.marked = self.marked.split_off(&(summary.read_up_to + 1));
        self.forget_up_to(summary.read_up_to);
        if summary.unread == 0 {
            self.skipped = 0..0;
        }
    }

    /// Records which loaded messages are among `drawn`, or that all were shown if `drawn` is `None`. Returns the ids
    /// that must now be marked.
    pub(super) fn see(&mut self, drawn: Option<&BTreeSet<u64>>) -> Vec<u64> {
        for id in drawn.into_iter().flatten() {
            self.loaded.entry(*id).and_modify(|is_drawn| *is_drawn = true);
        }
        let mut due = Vec::new();
        while let Some(first) = self.loaded.first_entry()
            && (drawn.is_none() || *first.get())
            && (self.skipped.is_empty() || *first.key() < self.skipped.start)
        {
            due.push(first.remove_entry().0);
        }
        self.marked.extend(&due);
        due
    }

    /// Records that the message `id` is marked together with all earlier ones. Returns false if it was marked before.
    pub(super) fn mark(&mut self, id: u64) -> bool {
        self.forget_up_to(id);
        self.marked.insert(id)
    }

    /// Returns how many of the messages that the module counts as unread are being marked.
    pub(super) fn marked_count(&self) -> usize {
        self.marked.len()
    }

    fn forget_up_to(&mut self, id: u64) {
        self.loaded = self.loaded.split_off(&(id + 1));
        self.skipped.start = self.skipped.start.max(id + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(id: u64) -> Message {
        Message { id, unread: true, ..Message::default() }
    }

    fn page(ids: Range<u64>, more: bool) -> Messages {
        Messages { next_id: ids.start, messages: ids.map(message).collect(), more, unread: 0 }
    }

    fn see(unread: &mut Unread, drawn: Range<u64>) -> Vec<u64> {
        unread.see(Some(&drawn.collect()))
    }

    #[test]
    fn mark_stops_before_a_message_that_was_not_drawn() {
        let mut unread = Unread::default();
        (1..5).for_each(|id| unread.add(&message(id)));
        assert_eq!((see(&mut unread, 3..5), see(&mut unread, 1..2)), (vec![], vec![1]));
        unread.remove(2);
        assert_eq!(see(&mut unread, 0..0), [3, 4]);
        unread.add(&message(4));
        assert_eq!((see(&mut unread, 4..5), unread.marked_count()), (vec![], 3), "each is marked once");
        unread.update(&Conversation { read_up_to: 3, unread: 1, ..Conversation::default() });
        assert_eq!(unread.marked_count(), 1);
    }

    #[test]
    fn mark_stops_before_skipped_messages_until_the_history_has_them_all() {
        let mut unread = Unread::default();
        unread.add(&message(1));
        unread.skip(2..8);
        unread.add(&message(8));
        assert_eq!(see(&mut unread, 1..9), [1]);
        unread.add_history(&page(2..4, true), 4);
        assert_eq!(see(&mut unread, 2..4), [0_u64; 0], "4 to 7 are missing");
        unread.add_history(&page(6..9, true), 0);
        assert_eq!(see(&mut unread, 6..8), [0_u64; 0]);
        unread.add_history(&page(2..6, true), 6);
        assert_eq!(see(&mut unread, 4..6), [2, 3, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn second_skip_keeps_the_first_until_another_device_has_read_both() {
        let mut unread = Unread::default();
        unread.skip(1..3);
        unread.add(&message(3));
        unread.skip(4..6);
        unread.add(&message(6));
        assert_eq!(see(&mut unread, 3..7), [0_u64; 0]);
        unread.update(&Conversation { read_up_to: 5, unread: 1, ..Conversation::default() });
        assert_eq!(see(&mut unread, 0..0), [6]);
    }

    #[test]
    fn message_that_the_history_lacks_holds_up_no_mark() {
        let mut unread = Unread::default();
        unread.add(&message(1));
        unread.add_history(&page(2..3, false), 0);
        assert_eq!(see(&mut unread, 2..3), [2]);
    }
}
