//! Adds messages to the sets of ids that refer to them, and removes them from there.
//!
//! The sets belong to groups, to mailboxes, and to the members' [`Seat`]s. They give a conversation's history, and its
//! [unread counts](crate::unread).

use std::collections::BTreeMap;

use crate::{
    Chat,
    accounts::{AccountId, Accounts},
    conversations::Seat,
    groups::Group,
    ids::IdSet,
    mentions::EVERYONE,
    message::{ConversationId, StoredMessage},
};

/// Calls `visit` with each set that must contain message `id`. Returns false if it isn't a message to a group.
pub(crate) fn visit_group_sets(
    groups: &mut BTreeMap<ConversationId, Group>,
    accounts: &mut Accounts,
    (id, message): (u64, &StoredMessage<'_>),
    visit: fn(&mut IdSet, u64),
) -> bool {
    let Some(group) = groups.get_mut(&message.to) else { return false };
    // A seat tracks only the messages after its read mark.
    let visit_seat = |accounts: &mut Accounts, member, set: fn(&mut Seat) -> &mut IdSet| {
        let seat = accounts.get_mut(member).and_then(|account| account.seats.get_mut(&message.to));
        if let Some(seat) = seat.filter(|seat| id > seat.read_id) {
            visit(set(seat), id);
        }
    };
    visit(&mut group.messages, id);
    if message.extras.notice.is_some() {
        visit(&mut group.notices, id);
        for name in message.added_names() {
            if let Some(added) = accounts.find(name).map(|account| account.identity.id) {
                visit_seat(accounts, added, |seat| &mut seat.unread);
            }
        }
        return true;
    }
    visit_seat(accounts, message.from, |seat| &mut seat.own);
    if message.extras.mentions.contains(&EVERYONE) {
        visit(&mut group.to_everyone, id);
        visit_seat(accounts, message.from, |seat| &mut seat.own_to_everyone);
    } else {
        for &member in message.extras.mentions.iter().filter(|member| **member != message.from) {
            visit_seat(accounts, member, |seat| &mut seat.mentioning);
        }
    }
    true
}

fn remove_id(set: &mut IdSet, id: u64) {
    set.remove(id);
}

impl Chat {
    /// Stores a new message, and adds it to its conversation.
    pub(crate) fn insert_message(&mut self, id: u64, message: &StoredMessage<'_>) {
        let is_new = self.messages.insert(id, message);
        assert!(is_new, "message {id} is new");
        if !visit_group_sets(&mut self.groups, &mut self.accounts, (id, message), IdSet::insert) {
            self.hold_direct(id, message, Some(true));
        }
    }

    /// Adds a direct message to the conversations of both accounts. `received` is `Some(is_unread)`, or `None` if the
    /// recipient has deleted the message.
    pub(crate) fn hold_direct(&mut self, id: u64, message: &StoredMessage<'_>, received: Option<bool>) {
        let mut to_name = None;
        if let Some(recipient) = self.accounts.get_mut(message.to)
            && let Some(is_unread) = received
        {
            to_name = Some(recipient.identity.name.clone());
            let new_seat = || Seat { peer: Some(message.from_name.into()), ..Seat::default() };
            let seat = recipient.seats.entry(message.from).or_insert_with(new_seat);
            seat.held.insert(id);
            recipient.mailbox.received.insert(id);
            if is_unread {
                seat.unread.insert(id);
                recipient.mailbox.unread.insert(id);
            }
        }
        if let Some(sender) = self.accounts.get_mut(message.from) {
            sender.seats.entry(message.to).or_insert_with(|| Seat { peer: to_name, ..Seat::default() }).held.insert(id);
        }
    }

    /// Changes the existing message `id` in a way that may change its mentions.
    pub(crate) fn change_message(&mut self, id: u64, change: impl FnOnce(&mut StoredMessage<'_>)) {
        let changed = self.messages.change(id, |message| {
            visit_group_sets(&mut self.groups, &mut self.accounts, (id, message), remove_id);
            change(message);
            visit_group_sets(&mut self.groups, &mut self.accounts, (id, message), IdSet::insert);
        });
        changed.expect("the message exists");
    }

    /// Deletes a message for everybody.
    pub(crate) fn remove_message(&mut self, id: u64) {
        let Some(message) = self.messages.get(id) else { return };
        let (from, to) = (message.from, message.to);
        if !visit_group_sets(&mut self.groups, &mut self.accounts, (id, &message), remove_id) {
            self.release(to, from, id);
            self.release(from, to, id);
        }
        self.messages.remove(id);
        self.files.remove(id);
    }

    /// Whether `member` still has this message in the conversation with `peer`.
    pub(crate) fn holds(&self, member: AccountId, peer: AccountId, id: u64) -> bool {
        let seat = self.accounts.get(member).and_then(|account| account.seats.get(&peer));
        seat.is_some_and(|seat| seat.held.contains(id))
    }

    /// Removes message `id` from `member`'s side of the direct conversation with `peer`. An emptied conversation is
    /// removed for `member`.
    pub(crate) fn release(&mut self, member: AccountId, peer: AccountId, id: u64) {
        let Some(account) = self.accounts.get_mut(member) else { return };
        let Some(seat) = account.seats.get_mut(&peer) else { return };
        for set in [&mut account.mailbox.received, &mut account.mailbox.unread, &mut seat.unread] {
            set.remove(id);
        }
        if seat.held.remove(id) && seat.held.is_empty() {
            self.remove_seat(member, peer);
        }
    }
}
