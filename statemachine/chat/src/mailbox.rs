//! An account's mailbox: the direct messages that it has received, in id order. Group messages aren't included.
//!
//! `ListMessages`, `ReadNext`, `MarkRead` and `DeleteMessages` work on the mailbox, which also records for each message
//! whether it was read on any device.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use crate::accounts::AccountId;

/// The ids of the messages in a mailbox. *Invariant:* no id is both read and unread.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    read: BTreeSet<u64>,
    /// The sender of each unread message.
    unread: BTreeMap<u64, AccountId>,
    /// The entries of `unread`, as `(sender, message id)`.
    unread_by_sender: BTreeSet<(AccountId, u64)>,
}

impl Mailbox {
    pub(crate) fn len(&self) -> usize {
        self.read.len() + self.unread.len()
    }

    pub(crate) fn unread_len(&self) -> usize {
        self.unread.len()
    }

    pub(crate) fn is_unread(&self, id: u64) -> bool {
        self.unread.contains_key(&id)
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.is_unread(id) || self.read.contains(&id)
    }

    /// Returns the oldest unread message from `sender` after the id `after`.
    pub(crate) fn first_unread_from(&self, sender: AccountId, after: u64) -> Option<u64> {
        let first = self.unread_by_sender.range((Excluded((sender, after)), Unbounded)).next();
        first.filter(|(from, _)| *from == sender).map(|(_, id)| *id)
    }

    /// Returns the oldest read message, which is evicted when a new message arrives in a full mailbox.
    pub(crate) fn oldest_read(&self) -> Option<u64> {
        self.read.first().copied()
    }

    /// Inserts message `id`, which the mailbox must not contain.
    pub(crate) fn insert(&mut self, id: u64, sender: AccountId, is_unread: bool) {
        if is_unread {
            self.unread.insert(id, sender);
            self.unread_by_sender.insert((sender, id));
        } else {
            self.read.insert(id);
        }
    }

    /// Marks a message as read. Returns whether it was there and unread.
    pub(crate) fn mark_read(&mut self, id: u64) -> bool {
        self.remove_unread(id) && self.read.insert(id)
    }

    /// Removes a message, and returns whether it was there.
    pub(crate) fn remove(&mut self, id: u64) -> bool {
        self.remove_unread(id) || self.read.remove(&id)
    }

    fn remove_unread(&mut self, id: u64) -> bool {
        self.unread.remove(&id).is_some_and(|sender| self.unread_by_sender.remove(&(sender, id)))
    }

    /// Iterates over `(message id, is_unread)` for the messages after `id`: ascending, or descending if `newest_first`.
    pub(crate) fn after(
        &self,
        id: u64,
        unread_only: bool,
        newest_first: bool,
    ) -> Box<dyn Iterator<Item = (u64, bool)> + '_> {
        let after = (Excluded(id), Unbounded);
        let unread = self.unread.range(after).map(|(id, _)| (*id, true));
        // This range is empty if only unread messages are wanted.
        let read = self.read.range(if unread_only { (Excluded(u64::MAX), Unbounded) } else { after });
        let read = read.map(|id| (*id, false));
        match newest_first {
            false => Box::new(merge(unread, read, |a, b| a < b)),
            true => Box::new(merge(unread.rev(), read.rev(), |a, b| a > b)),
        }
    }
}

/// Merges two sorted lists, where `precedes` says which of two ids comes first.
fn merge(
    one: impl Iterator<Item = (u64, bool)>,
    other: impl Iterator<Item = (u64, bool)>,
    precedes: fn(u64, u64) -> bool,
) -> impl Iterator<Item = (u64, bool)> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || match (one.peek(), other.peek()) {
        (Some(a), Some(b)) if precedes(b.0, a.0) => other.next(),
        (Some(_), _) => one.next(),
        (None, _) => other.next(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mailbox(ids: std::ops::RangeInclusive<u64>) -> Mailbox {
        let mut mailbox = Mailbox::default();
        ids.for_each(|id| mailbox.insert(id, id % 2, true));
        mailbox
    }

    fn listed(mailbox: &Mailbox, after: u64) -> Vec<(u64, bool)> {
        mailbox.after(after, false, false).collect()
    }

    #[test]
    fn read_and_unread_messages_are_listed_in_order_of_ids() {
        let mut mailbox = mailbox(1..=5);
        assert!(mailbox.mark_read(2));
        assert!(mailbox.mark_read(5));
        assert!(!mailbox.mark_read(5));
        assert_eq!(listed(&mailbox, 0), [(1, true), (2, false), (3, true), (4, true), (5, false)]);
        assert_eq!(listed(&mailbox, 3), [(4, true), (5, false)]);
        assert_eq!(listed(&mailbox, u64::MAX), []);
        assert_eq!(mailbox.oldest_read(), Some(2));
    }

    #[test]
    fn reversed_list_begins_with_the_newest_message() {
        let mut mailbox = mailbox(1..=5);
        mailbox.mark_read(2);
        mailbox.mark_read(5);
        let listed = |id, unread_only| mailbox.after(id, unread_only, true).map(|(id, _)| id).collect::<Vec<_>>();
        assert_eq!(listed(0, false), [5, 4, 3, 2, 1]);
        assert_eq!(listed(3, false), [5, 4]);
        assert_eq!(listed(0, true), [4, 3, 1]);
        assert!(listed(u64::MAX, false).is_empty());
    }

    #[test]
    fn unread_messages_are_found_by_their_sender() {
        let mut mailbox = mailbox(1..=6);
        mailbox.mark_read(2);
        mailbox.remove(1);
        let first = |sender, after| mailbox.first_unread_from(sender, after);
        assert_eq!([first(0, 0), first(0, 4), first(0, 6), first(1, 0)], [Some(4), Some(6), None, Some(3)]);
    }

    #[test]
    fn read_and_unread_messages_can_be_removed() {
        let mut mailbox = mailbox(1..=3);
        mailbox.mark_read(1);
        assert!(mailbox.remove(1) && mailbox.remove(2) && !mailbox.remove(2));
        assert_eq!(listed(&mailbox, 0), [(3, true)]);
    }
}
