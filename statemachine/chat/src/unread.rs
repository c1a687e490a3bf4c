//! Decides which messages are unread, and marks them as read.
//!
//! A message is unread until a client marks it: sending a message marks no other message. A direct message is unread if
//! the recipient's [mailbox](crate::mailbox) says so, because `MarkRead` can mark such messages one by one. In a
//! group, a member has a *mark*, and the later messages of other members are unread.

use std::{
    collections::BTreeSet,
    iter,
    ops::Bound::{Excluded, Unbounded},
};

use replicator_proto::chat::v1::{ReadUpTo, chat_response};
use statemachine::{Output, SessionId};

use crate::{
    Chat,
    accounts::{Account, AccountId},
    encode::reply,
    messages::ConversationId,
    refusal::Refusal,
};

/// A conversation's unread messages are counted up to this number.
const UNREAD_MAX: usize = 100;
/// Maximum number of a group's messages that are scanned for a count.
const COUNTED_MAX: usize = 1_000;

impl Chat {
    /// Whether message `id`, which the account can see, is unread for it.
    pub(crate) fn is_unread(&self, own: &Account, id: u64) -> bool {
        let Some(message) = self.messages.get(id) else { return false };
        match own.seats.get(&message.to).filter(|seat| seat.peer.is_none()) {
            Some(seat) => id > seat.read_id && message.is_news_for(&own.identity),
            None => own.mailbox.is_unread(id),
        }
    }

    /// Returns the id of the oldest unread message after `after` in one of the account's conversations.
    pub(crate) fn first_unread(&self, own: &Account, conversation: ConversationId, after: u64) -> Option<u64> {
        let Some(group) = self.groups.get(&conversation) else {
            return own.mailbox.first_unread_from(conversation, after);
        };
        let later = group.messages.range((Excluded(after.max(own.seats[&conversation].read_id)), Unbounded));
        later.copied().find(|id| self.is_unread(own, *id))
    }

    /// Returns a conversation's unread count, capped at `UNREAD_MAX`, and the id up to which all messages are read.
    pub(crate) fn unread(&self, own: &Account, id: ConversationId, thread: &BTreeSet<u64>) -> (u32, u64) {
        let Some(first) = self.first_unread(own, id, 0) else {
            return (0, own.seats[&id].read_id.max(thread.last().copied().unwrap_or(0)));
        };
        let count = if self.groups.contains_key(&id) {
            thread.range(first..).take(COUNTED_MAX).filter(|id| self.is_unread(own, **id)).take(UNREAD_MAX).count()
        } else {
            iter::successors(Some(first), |last| own.mailbox.first_unread_from(id, *last)).take(UNREAD_MAX).count()
        };
        (count as u32, first - 1)
    }

    /// Returns the sum of the unread counts of the account's groups.
    pub(crate) fn unread_in_groups(&self, own: &Account) -> u64 {
        let groups = own.seats.keys().filter_map(|id| Some((*id, self.groups.get(id)?)));
        groups.map(|(id, group)| u64::from(self.unread(own, id, &group.messages).0)).sum()
    }

    /// Returns how many unread messages of a group mention the account.
    pub(crate) fn unread_mentions(&self, own: &Account, id: ConversationId, read_up_to: u64) -> u32 {
        let Some(group) = self.groups.get(&id) else { return 0 };
        let later = group.mentioning.range((Excluded(read_up_to), Unbounded)).take(COUNTED_MAX);
        let mentioning = later.filter_map(|id| self.messages.get(*id));
        mentioning.filter(|message| message.mentions_account(own.identity.id)).take(UNREAD_MAX).count() as u32
    }

    pub(crate) fn read_up_to(
        &mut self,
        session: SessionId,
        read: &ReadUpTo,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let (own_id, id) = (own.identity.id, read.conversation);
        let up_to = read.message_id.min(self.thread(own, id)?.last().copied().unwrap_or(0));
        let is_changed = self.first_unread(own, id, 0).is_some_and(|first| first <= up_to);

        let own = self.accounts.get_mut(own_id).expect("who is logged in exists");
        while let Some(first) = own.mailbox.first_unread_from(id, 0).filter(|first| *first <= up_to) {
            own.mailbox.mark_read(first);
        }
        let seat = own.seats.get_mut(&id).expect("a conversation with a thread has a seat");
        seat.read_id = seat.read_id.max(up_to);
        self.advance_mark(own_id, id);
        if is_changed {
            self.note_changed(session, [id], output);
        }
        reply(output, chat_response::Result::Conversation(self.conversation(session, id)?));
        Ok(())
    }

    /// Moves a member's mark in a group past the messages that aren't unread, such as the member's own. This changes no
    /// result, but [`Self::first_unread`] needn't scan them again.
    pub(crate) fn advance_mark(&mut self, member: AccountId, id: ConversationId) {
        let (Some(account), Some(group)) = (self.accounts.get(member), self.groups.get(&id)) else { return };
        let last = group.messages.last().copied().unwrap_or(0);
        let read_up_to = self.first_unread(account, id, 0).map_or(last, |first| first - 1);
        if let Some(seat) = self.accounts.get_mut(member).and_then(|account| account.seats.get_mut(&id)) {
            seat.read_id = seat.read_id.max(read_up_to);
        }
    }
}
