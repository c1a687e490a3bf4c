//! An account's mailbox: the direct messages that it has received, in id order. Group messages aren't included.
//!
//! `ListMessages`, `ReadNext`, `MarkRead` and `DeleteMessages` work on the mailbox.

use std::collections::BTreeSet;

use prost::encoding::message::encoded_len;
use replicator_proto::chat::v1::{ChangeKind, Deleted, ListMessages, Marked, Message, Messages, chat_response};
use statemachine::{Output, SessionId};

use crate::{
    Chat,
    accounts::{Account, AccountId},
    encode::reply,
    ids::IdSet,
    journal::Entry,
    queries::page_limit,
    refusal::Refusal,
    requests::{check_count, check_limit},
};

#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    pub(crate) received: IdSet,
    /// The messages of `received` that no device has marked as read. *Invariant:* this is the union of `Seat::unread`
    /// over the account's direct conversations.
    pub(crate) unread: IdSet,
}

impl Chat {
    pub(crate) fn list_messages(
        &self,
        session: SessionId,
        list: &ListMessages,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let (own, limit) = (self.own(session)?, page_limit(list.page_size)?);
        let ids = if list.unread_only { &own.mailbox.unread } else { &own.mailbox.received }.after(list.after_id);
        let (mut messages, more) =
            if list.last { self.page(own, ids.rev(), limit) } else { self.page(own, ids, limit) };
        if list.last {
            messages.reverse();
        }
        let unread = own.mailbox.unread.len() as u64;
        reply(output, chat_response::Result::Messages(Messages { messages, unread, more, next_id: 0 }));
        Ok(())
    }

    pub(crate) fn read_next(&mut self, session: SessionId, limit: u32, output: &mut Output) -> Result<(), Refusal> {
        let (own, limit) = (self.own(session)?, check_limit(limit)?);
        let (messages, more) = self.page(own, own.mailbox.unread.after(0), limit);
        let (own_id, unread) = (own.identity.id, (own.mailbox.unread.len() - messages.len()) as u64);
        let ids: Vec<u64> = messages.iter().map(|message| message.id).collect();
        reply(output, chat_response::Result::Messages(Messages { messages, unread, more, next_id: 0 }));
        self.mark_in_mailbox(session, own_id, &ids, output);
        Ok(())
    }

    /// Builds a page from `ids` of the mailbox of `own`, and returns whether more messages follow. A page ends after
    /// `limit` messages or `max_answer_bytes`, but the first message is included whatever its size.
    fn page(&self, own: &Account, ids: impl Iterator<Item = u64>, limit: usize) -> (Vec<Message>, bool) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for id in ids {
            let message = self.messages.get(id).expect("a mailbox's messages exist");
            let view = self.view(own.identity.id, id, &message, own.mailbox.unread.contains(id));
            bytes += encoded_len(1, &view) as u64;
            if page.len() == limit || (!page.is_empty() && bytes > self.config.answer_bytes_max) {
                return (page, true);
            }
            page.push(view);
        }
        (page, false)
    }

    pub(crate) fn mark_read(&mut self, session: SessionId, ids: &[u64], output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?.identity.id;
        check_count(ids.len())?;
        let count = self.mark_in_mailbox(session, own, ids, output);
        reply(output, chat_response::Result::Marked(Marked { count, more: false }));
        Ok(())
    }

    /// Marks messages in the mailbox of the session's account `own` as read. Returns how many were unread.
    fn mark_in_mailbox(&mut self, session: SessionId, own: AccountId, ids: &[u64], output: &mut Output) -> u32 {
        let account = self.accounts.get_mut(own).expect("who is logged in exists");
        let (mut count, mut senders) = (0, BTreeSet::new());
        for &id in ids {
            if account.mailbox.unread.remove(id) {
                let from = self.messages.get(id).expect("a mailbox's messages exist").from;
                account.seats.get_mut(&from).expect("a received message has a conversation").unread.remove(id);
                senders.insert(from);
                count += 1;
            }
        }
        self.note_changed(session, senders, output);
        count
    }

    /// Removes received messages from the caller's mailbox and conversations. Their senders keep them.
    pub(crate) fn delete_messages(
        &mut self,
        session: SessionId,
        ids: &[u64],
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(session)?.identity.clone();
        check_count(ids.len())?;
        let (mut count, mut senders) = (0, BTreeSet::new());
        for &id in ids {
            if !self.own(session)?.mailbox.received.contains(id) {
                continue;
            }
            let from = self.messages.get(id).expect("a mailbox's messages exist").from;
            if from == own.id || !self.holds(from, own.id, id) {
                self.remove_message(id);
            } else {
                self.release(own.id, from, id);
            }
            self.record_for(own.id, Entry::new(ChangeKind::Deleted, from, id, &own.name));
            senders.insert(from);
            count += 1;
        }
        self.note_changed(session, senders, output);
        reply(output, chat_response::Result::Deleted(Deleted { count }));
        Ok(())
    }
}
