//! The journal: recent changes that the rest of the state doesn't show, such as deletions. [`crate::feed`] reads it.
//!
//! The journal isn't part of the snapshot. So a swap empties it, as does a lack of memory. The feed then reports a gap to
//! clients whose cursors are older.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound::{Excluded, Included},
    rc::Rc,
};

use replicator_proto::chat::v1::ChangeKind;

use crate::{
    capacity::{JOURNAL_MARGIN_BYTES, can_allocate},
    message::ConversationId,
};

/// Maximum number of entries. At the limit, the oldest entry is evicted.
const ENTRIES_MAX: usize = 100_000;
/// Number of new entries after which the free memory is tested again.
const ENTRIES_PER_TEST: usize = 256;

/// Who sees an entry: one account, or all members of a group. Accounts and groups share one id space.
pub(crate) type Audience = u64;

/// Orders the changes other than new messages: a log index, and a number within that log entry.
pub(crate) type Sequence = (u64, u32);

/// The position of a change among all changes. New messages have the default `sequence`, and so precede the other
/// changes with the same `message_id`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    /// The greatest message id that had been assigned at the time of the change.
    pub(crate) message_id: u64,
    pub(crate) sequence: Sequence,
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) kind: ChangeKind,
    pub(crate) conversation: ConversationId,
    /// The changed message, or 0.
    pub(crate) message_id: u64,
    /// Name of the account that made the change.
    pub(crate) account: Rc<str>,
    pub(crate) reaction: Box<str>,
}

impl Entry {
    pub(crate) fn new(kind: ChangeKind, conversation: ConversationId, message_id: u64, account: &Rc<str>) -> Self {
        Self { kind, conversation, message_id, account: Rc::clone(account), reaction: Box::default() }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// Each entry with the `message_id` of its [`Stamp`].
    entries: BTreeMap<(Audience, Sequence), (u64, Entry)>,
    /// The keys of `entries`, oldest first.
    order: VecDeque<(Audience, Sequence)>,
    /// Log index of the current call.
    log_index: u64,
    /// The sequence of the newest change.
    last: Sequence,
    /// All changes after this sequence are retained. `None` from a swap until the next log entry, because the module
    /// doesn't learn the log index of the swap.
    complete_after: Option<Sequence>,
}

impl Journal {
    /// Must precede the changes of each log entry.
    pub(crate) fn begin_entry(&mut self, log_index: u64) {
        self.log_index = log_index;
        self.complete_after.get_or_insert((log_index.saturating_sub(1), 0));
    }

    /// Returns the stamp for a change that happens now, when `message_id` is the greatest message id.
    pub(crate) fn stamp(&mut self, message_id: u64) -> Stamp {
        self.last = (self.log_index, if self.last.0 == self.log_index { self.last.1 + 1 } else { 1 });
        Stamp { message_id, sequence: self.last }
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Drops all entries, to free their memory.
    pub(crate) fn clear(&mut self) {
        self.complete_after = self.order.back().map(|&(_, newest)| newest).or(self.complete_after);
        (self.entries, self.order) = Default::default();
    }

    pub(crate) fn record(&mut self, audience: Audience, stamp: Stamp, entry: Entry) {
        if (self.order.len() + 1).is_multiple_of(ENTRIES_PER_TEST) && !can_allocate(JOURNAL_MARGIN_BYTES, 0) {
            self.clear();
        }
        if self.order.len() == ENTRIES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.entries.remove(&oldest);
            self.complete_after = Some(oldest.1);
        }
        self.order.push_back((audience, stamp.sequence));
        self.entries.insert((audience, stamp.sequence), (stamp.message_id, entry));
    }

    /// Returns the oldest entry for `audience` after `after`.
    pub(crate) fn next(&self, audience: Audience, after: Sequence) -> Option<(Stamp, &Entry)> {
        let mut later = self.entries.range((Excluded((audience, after)), Included((audience, (u64::MAX, u32::MAX)))));
        later.next().map(|(&(_, sequence), (message_id, entry))| (Stamp { message_id: *message_id, sequence }, entry))
    }

    /// Returns the sequence after which all changes are retained, and the sequence of the present, for a query at
    /// `log_index`.
    pub(crate) fn retained(&self, log_index: u64) -> (Sequence, Sequence) {
        let complete_after = self.complete_after.unwrap_or((log_index, 0));
        (complete_after, self.last.max(complete_after).max((1, 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_journal_evicts_its_oldest_entry() {
        let mut journal = Journal::default();
        for log_index in 5..=5 + ENTRIES_MAX as u64 {
            journal.begin_entry(log_index);
            let stamp = journal.stamp(9);
            journal.record(7, stamp, Entry::new(ChangeKind::Edited, 7, 9, &"ann".into()));
        }
        let first = journal.next(7, (1, 0)).map(|(stamp, _)| stamp.sequence);
        assert_eq!((first, journal.retained(0).0), (Some((6, 1)), (5, 1)));
    }
}
