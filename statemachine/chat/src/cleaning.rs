//! Incremental garbage collection of messages. Deletes messages that no account references any more, and all messages
//! from accounts that were deleted with `EraseAccount`. Each tick checks a bounded number of messages.

use std::collections::BTreeMap;

use statemachine::{Output, SessionId};

use crate::{Chat, accounts::AccountId};

/// Maximum number of messages that one tick checks. That takes a few milliseconds.
const CHECKED_MAX: usize = 5_000;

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
    /// Advances the current garbage collection pass by up to `CHECKED_MAX` messages.
    pub(crate) fn clean(&mut self, output: &mut Output) {
        if self.cleaner.is_idle() {
            return;
        }
        let (mut erased, mut unheld, mut checked) = (Vec::new(), Vec::new(), 0);
        let Cleaner { mut next_id, end_id, .. } = self.cleaner;
        for (id, message) in self.messages.since(next_id).take_while(|(id, _)| *id < end_id).take(CHECKED_MAX) {
            checked += 1;
            next_id = id + 1;
            let (from, to) = (message.from.id, message.to);
            if self.cleaner.erased.contains_key(&from) {
                erased.push(id);
            } else if !self.groups.contains_key(&to) && !self.holds(from, to, id) && !self.holds(to, from, id) {
                unheld.push(id);
            }
        }
        erased.into_iter().for_each(|id| self.take_back(SessionId::default(), id, output));
        unheld.into_iter().for_each(|id| self.remove_message(id));
        self.cleaner.next_id = next_id;
        if checked < CHECKED_MAX {
            self.cleaner.finish(self.messages.next_id);
        }
    }
}
