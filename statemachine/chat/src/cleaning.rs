//! Incremental garbage collection of messages. Deletes messages that no account references any more, and all messages
//! from accounts that were deleted with `EraseAccount`. Each tick checks a bounded number of messages.

use std::collections::BTreeMap;

use statemachine::{Output, SessionId};

use crate::{Chat, accounts::AccountId, message::StoredMessage};

/// Maximum number of messages that one tick visits. That takes a few milliseconds.
const VISITED_MAX: usize = 5_000;
/// Maximum number of bytes that one tick decodes or moves.
const BYTES_MAX: usize = 32 << 20;

/// The work that a tick has spent on deleting messages.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    visited: usize,
    bytes: usize,
}

impl Budget {
    pub(crate) fn is_spent(&self) -> bool {
        self.visited >= VISITED_MAX || self.bytes >= BYTES_MAX
    }

    pub(crate) fn charge_visit(&mut self, message: &StoredMessage<'_>) {
        self.visited += 1;
        self.bytes += message.text.len();
    }

    pub(crate) fn charge_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}

/// Progress of a garbage collection pass over all messages. Idle if `next_id >= end_id`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Cleaner {
    /// Id of the next message to check.
    pub(crate) next_id: u64,
    /// Exclusive upper bound of the message ids that this pass checks.
    pub(crate) end_id: u64,
    /// Whether an account or group was deleted since the pass began, so that another pass must follow.
    pub(crate) is_again_due: bool,
    /// Deleted accounts whose messages must be erased. The flag is true if the account was added during the current
    /// pass, so that the next pass must cover it too.
    pub(crate) erased: BTreeMap<AccountId, bool>,
}

impl Cleaner {
    pub(crate) fn is_idle(&self) -> bool {
        self.next_id >= self.end_id
    }

    /// Starts a pass over all messages below `end_id`, or schedules another one after the current pass. `erased` is a
    /// deleted account whose messages must be deleted.
    pub(crate) fn start(&mut self, end_id: u64, erased: Option<AccountId>) {
        let is_idle = self.is_idle();
        if is_idle {
            (self.next_id, self.end_id) = (1, end_id);
        } else {
            self.is_again_due = true;
        }
        self.erased.extend(erased.map(|id| (id, !is_idle)));
    }

    /// Ends a pass, and begins the next one if it is due.
    fn finish(&mut self, end_id: u64) {
        self.erased.retain(|_, is_again_due| std::mem::take(is_again_due));
        (self.next_id, self.end_id) = if std::mem::take(&mut self.is_again_due) { (1, end_id) } else { (0, 0) };
    }
}

impl Chat {
    /// Advances the current garbage collection pass, as far as a [`Budget`] allows.
    pub(crate) fn clean(&mut self, output: &mut Output) {
        if self.cleaner.is_idle() {
            return;
        }
        let mut budget = Budget::default();
        while !budget.is_spent() {
            let next = self.messages.since(self.cleaner.next_id).next().filter(|(id, _)| *id < self.cleaner.end_id);
            let Some((id, message)) = next else { break };
            budget.charge_visit(&message);
            let (from, to) = (message.from, message.to);
            if self.cleaner.erased.contains_key(&from) {
                budget.charge_bytes(self.messages.segment_bytes(id));
                self.take_back(SessionId::default(), id, output);
            } else if !self.groups.contains_key(&to) && !self.holds(from, to, id) && !self.holds(to, from, id) {
                budget.charge_bytes(self.messages.segment_bytes(id));
                self.remove_message(id);
            }
            self.cleaner.next_id = id + 1;
        }
        if !budget.is_spent() || self.cleaner.is_idle() {
            self.cleaner.finish(self.messages.next_id);
        }
    }
}
