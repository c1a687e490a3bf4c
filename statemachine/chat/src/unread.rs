//! Decides which messages are unread, counts them, and marks them as read.
//!
//! A message is unread until a client marks it: sending a message marks no other message. A direct message is unread if
//! it is in `Seat::unread`, because `MarkRead` can mark such messages one by one. In a group, a member has a *read
//! mark*, `Seat::read_id`. The later messages of other members are unread, and so is the notice that added the member.
//!
//! A message to a group doesn't update a counter of each member. Counts are differences of the sizes of id sets, which
//! [`crate::indexing`] maintains.

use replicator_proto::chat::v1::{Marked, ReadMany, ReadUpTo, chat_response};
use statemachine::{Output, SessionId};

use crate::{
    Chat,
    accounts::{Account, AccountId},
    conversations::Seat,
    encode::reply,
    groups::Group,
    message::ConversationId,
    refusal::Refusal,
    requests::{ITEMS_MAX, check_count},
};

/// One member's view of which messages of a conversation are unread.
#[derive(Clone, Copy)]
pub(crate) struct Unread<'a> {
    seat: &'a Seat,
    /// `None` for a direct conversation.
    group: Option<&'a Group>,
}

impl Unread<'_> {
    /// Whether message `id`, which must belong to the conversation, is unread.
    pub(crate) fn contains(self, id: u64) -> bool {
        match self.group {
            Some(group) if !group.notices.contains(id) => id > self.seat.read_id && !self.seat.own.contains(id),
            _ => self.seat.unread.contains(id),
        }
    }

    /// Returns the oldest unread message whose id is greater than `id`.
    pub(crate) fn first_after(self, id: u64) -> Option<u64> {
        match self.group {
            Some(group) => group.messages.after(id.max(self.seat.read_id)).find(|id| self.contains(*id)),
            None => self.seat.unread.after(id).next(),
        }
    }

    pub(crate) fn count(self) -> u32 {
        let Seat { read_id, unread, own, .. } = self.seat;
        let posts = |group: &Group| group.messages.count_after(*read_id) - group.notices.count_after(*read_id);
        (unread.len() + self.group.map_or(0, posts) - own.len()) as u32
    }

    /// Counts the unread messages that mention the member.
    pub(crate) fn count_mentions(self) -> u32 {
        let to_everyone = self.group.map_or(0, |group| group.to_everyone.count_after(self.seat.read_id));
        (self.seat.mentioning.len() + to_everyone - self.seat.own_to_everyone.len()) as u32
    }

    /// Returns the id up to which all messages are read.
    pub(crate) fn read_up_to(self) -> u64 {
        self.first_after(0).map_or_else(|| self.seat.read_id.max(self.last_id()), |first| first - 1)
    }

    /// Returns the id of the conversation's newest message, or 0.
    fn last_id(self) -> u64 {
        self.group.map_or(&self.seat.held, |group| &group.messages).last().unwrap_or(0)
    }
}

impl Chat {
    /// # Panics
    /// If `own` isn't a member of `conversation`.
    pub(crate) fn unread<'a>(&'a self, own: &'a Account, conversation: ConversationId) -> Unread<'a> {
        let seat = &own.seats[&conversation];
        Unread { seat, group: if seat.peer.is_none() { self.groups.get(&conversation) } else { None } }
    }

    /// Returns the sum of the unread counts of the account's groups.
    pub(crate) fn unread_in_groups(&self, own: &Account) -> u64 {
        own.group_ids().map(|id| u64::from(self.unread(own, id).count())).sum()
    }

    pub(crate) fn read_up_to(
        &mut self,
        session: SessionId,
        read: &ReadUpTo,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        self.thread(self.own(session)?, read.conversation)?;
        self.mark_conversation(session, read, output)?;
        self.reply_conversation(session, read.conversation, output)
    }

    pub(crate) fn read_many(&mut self, session: SessionId, read: ReadMany, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let (mut marks, message_id) = (read.conversations, read.all_up_to);
        check_count(marks.len())?;
        let mut more = false;
        if marks.is_empty() {
            let has_unread = |id: &&u64| self.unread(own, **id).first_after(0).is_some_and(|first| first <= message_id);
            let mut unread = own.seats.keys().filter(has_unread);
            marks.extend(unread.by_ref().take(ITEMS_MAX).map(|&conversation| ReadUpTo { conversation, message_id }));
            more = unread.next().is_some();
        }
        marks.retain(|mark| own.seats.contains_key(&mark.conversation));
        let mut count = 0;
        for mark in &marks {
            count += self.mark_conversation(session, mark, output)?;
        }
        reply(output, chat_response::Result::Marked(Marked { count, more }));
        Ok(())
    }

    /// Marks messages of a conversation of the session's account as read. Returns how many were unread.
    fn mark_conversation(&mut self, session: SessionId, read: &ReadUpTo, output: &mut Output) -> Result<u32, Refusal> {
        let (own, id) = (self.own(session)?, read.conversation);
        let (own_id, unread) = (own.identity.id, self.unread(own, id));
        let (before, up_to) = (unread.count(), read.message_id.min(unread.last_id()));
        self.set_mark(own_id, id, up_to);
        self.advance_mark(own_id, id);
        let marked = before - self.unread(self.own(session)?, id).count();
        if marked > 0 {
            self.note_changed(session, [id], output);
        }
        Ok(marked)
    }

    /// Moves a member's read mark in a group past the messages that aren't unread, such as the member's own. This
    /// changes no result, but [`Unread::first_after`] needn't scan them again.
    pub(crate) fn advance_mark(&mut self, member: AccountId, id: ConversationId) {
        if self.groups.contains_key(&id) {
            let account = self.accounts.get(member).expect("a member exists");
            self.set_mark(member, id, self.unread(account, id).read_up_to());
        }
    }

    /// Marks all messages up to `up_to` as read for a member of conversation `id`.
    fn set_mark(&mut self, member: AccountId, id: ConversationId, up_to: u64) {
        let account = self.accounts.get_mut(member).expect("a member exists");
        let seat = account.seats.get_mut(&id).expect("a member has a seat");
        seat.read_id = seat.read_id.max(up_to);
        if seat.peer.is_some() {
            account.mailbox.unread.remove_all(seat.unread.range(0, up_to));
        }
        for set in [&mut seat.unread, &mut seat.own, &mut seat.own_to_everyone, &mut seat.mentioning] {
            set.remove_up_to(up_to);
        }
    }
}
