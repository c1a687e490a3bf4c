//! The feed (`ListChanges`): all that has changed for an account since a cursor, in order.
//!
//! New messages are read from the conversations, so they are never missing. Edits, reactions and deletions are read
//! from the [journal](crate::journal), and a conversation has the stamp of its own last change. A page merges these
//! sorted sources, so its cost depends on its size and on the number of the account's conversations.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use prost::encoding::message::encoded_len;
use replicator_proto::chat::v1::{Change, ChangeCursor, ChangeKind, Changes, ListChanges, chat_response};
use statemachine::{Context, Output};

use crate::{
    Chat,
    accounts::{Account, AccountId},
    encode::reply,
    journal::{Audience, Entry, Sequence, Stamp},
    message::ConversationId,
    queries::page_limit,
    refusal::Refusal,
    requests::check_count,
};

/// A sorted list of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Messages(ConversationId),
    Journal(Audience),
    /// Only the last change of the conversation itself.
    Conversation(ConversationId),
}

impl Chat {
    pub(crate) fn list_changes(
        &self,
        context: &Context,
        list: &ListChanges,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let (own, limit) = (self.own(context.session)?, page_limit(list.page_size)?);
        let (complete_after, sequence) = self.journal.retained(context.index);
        let present = Stamp { message_id: self.messages.next_id - 1, sequence };
        let given = list.after.unwrap_or(ChangeCursor { message_id: present.message_id, ..ChangeCursor::default() });
        let mut at = Stamp { message_id: given.message_id, sequence: (given.log_index, given.ordinal) };
        let mut page = Changes { has_gap: given.log_index == 0 || at.sequence < complete_after, ..Changes::default() };
        at.sequence = if given.log_index == 0 { present.sequence } else { at.sequence.max(complete_after) };

        check_count(list.received.len())?;
        let received = BTreeMap::from_iter(list.received.iter().map(|last| (last.conversation, last.message_id)));
        let head = |source, mut at: Stamp| {
            if let Source::Messages(id) = source
                && let Some(last_id) = received.get(&id)
            {
                at.message_id = at.message_id.max(last_id.saturating_sub(1));
            }
            Some(Reverse((self.next_stamp(own, source, at, list.unread_only)?, source)))
        };
        let sources = own.seats.keys().flat_map(|&id| [Source::Messages(id), Source::Conversation(id)]);
        let sources = sources.chain(own.group_ids().chain([own.identity.id]).map(Source::Journal));
        let mut heads: BinaryHeap<_> = sources.filter_map(|source| head(source, at)).collect();

        // Skipped changes count against `limit` too, which bounds the work of a page.
        let (mut named, mut bytes, mut visited) = (BTreeSet::new(), 0, 0);
        while let Some(Reverse((stamp, source))) = heads.pop() {
            let next = match source {
                Source::Messages(_) => Stamp { message_id: stamp.message_id, ..at },
                _ => Stamp { sequence: stamp.sequence, ..at },
            };
            let change = self.change(own, source, stamp, at.sequence);
            let change = change.map(|change| Change { cursor: Some(next.into()), ..change });
            let first_named = change.as_ref().map(|change| change.conversation).filter(|id| named.insert(*id));
            let conversation = first_named.and_then(|id| self.conversation(context.session, id).ok());
            bytes += change.as_ref().map_or(0, |change| encoded_len(1, change));
            bytes += conversation.as_ref().map_or(0, |conversation| encoded_len(2, conversation));
            page.more = visited == limit || (visited > 0 && bytes as u64 > self.config.answer_bytes_max);
            if page.more {
                break;
            }
            page.changes.extend(change);
            page.conversations.extend(conversation);
            (at, visited) = (next, visited + 1);
            heads.extend(head(source, at));
        }
        if !page.more {
            // `max` keeps a cursor from a replica that is ahead of this one.
            at = Stamp {
                message_id: at.message_id.max(present.message_id),
                sequence: at.sequence.max(present.sequence),
            };
        }
        reply(output, chat_response::Result::Changes(Changes { next: Some(at.into()), ..page }));
        Ok(())
    }

    /// Returns the stamp of the first change in `source` after the cursor `at`.
    fn next_stamp(&self, own: &Account, source: Source, at: Stamp, unread_only: bool) -> Option<Stamp> {
        match source {
            Source::Messages(id) => {
                let message_id = if unread_only {
                    self.unread(own, id).first_after(at.message_id)
                } else {
                    let after = at.message_id.max(own.seats[&id].joined_id);
                    self.thread(own, id).ok()?.after(after).next()
                };
                Some(Stamp { message_id: message_id?, ..Stamp::default() })
            }
            Source::Journal(audience) => self.journal.next(audience, at.sequence).map(|(stamp, _)| stamp),
            Source::Conversation(id) => {
                let of_group = self.groups.get(&id).map(|group| group.changed).unwrap_or_default();
                Some(own.seats[&id].changed.max(of_group)).filter(|stamp| stamp.sequence > at.sequence)
            }
        }
    }

    /// Describes the change with `stamp`, which is the first in `source` after `after`. Returns `None` if it precedes
    /// the account's membership in the group, or if its message was deleted since.
    fn change(&self, own: &Account, source: Source, stamp: Stamp, after: Sequence) -> Option<Change> {
        let view = |id| {
            let message = self.visible(own, id).ok()?;
            let is_unread = self.unread(own, message.conversation(own.identity.id)).contains(id);
            Some(self.view(own.identity.id, id, &message, is_unread))
        };
        let of_kind = |kind: ChangeKind, conversation| Change { kind: kind.into(), conversation, ..Change::default() };
        match source {
            Source::Conversation(id) => Some(of_kind(ChangeKind::Conversation, id)),
            Source::Messages(id) => {
                let message = view(stamp.message_id)?;
                let (message_id, account) = (message.id, message.from.clone());
                Some(Change { message_id, account, message: Some(message), ..of_kind(ChangeKind::New, id) })
            }
            Source::Journal(audience) => {
                let (_, entry) = self.journal.next(audience, after)?;
                if own.seats.get(&audience).is_some_and(|seat| stamp.message_id < seat.joined_id) {
                    return None;
                }
                let has_message = matches!(entry.kind, ChangeKind::Edited | ChangeKind::Reacted);
                Some(Change {
                    message_id: entry.message_id,
                    message: if has_message { Some(view(entry.message_id)?) } else { None },
                    account: entry.account.to_string(),
                    reaction: entry.reaction.to_string(),
                    ..of_kind(entry.kind, entry.conversation)
                })
            }
        }
    }

    /// Returns the stamp for a change that happens now.
    pub(crate) fn stamp(&mut self) -> Stamp {
        self.journal.stamp(self.messages.next_id - 1)
    }

    /// Records a change that only `audience` sees.
    pub(crate) fn record_for(&mut self, audience: Audience, entry: Entry) {
        let stamp = self.stamp();
        self.journal.record(audience, stamp, entry);
    }

    /// Records a change of the stored message `entry.message_id` for all who can see it. Sets `entry.conversation`.
    pub(crate) fn record_for_readers(&mut self, entry: Entry) {
        let Some(message) = self.messages.get(entry.message_id) else { return };
        let (from, to) = (message.from, message.to);
        if self.groups.contains_key(&to) {
            return self.record_for(to, Entry { conversation: to, ..entry });
        }
        for (member, conversation) in BTreeSet::from([(from, to), (to, from)]) {
            if self.holds(member, conversation, entry.message_id) {
                self.record_for(member, Entry { conversation, ..entry.clone() });
            }
        }
    }

    /// Records that a conversation has changed for one of its members, if the account is one.
    pub(crate) fn touch_seat(&mut self, member: AccountId, conversation: ConversationId) {
        let stamp = self.stamp();
        if let Some(seat) = self.accounts.get_mut(member).and_then(|account| account.seats.get_mut(&conversation)) {
            seat.changed = stamp;
        }
    }

    /// Removes an account from a conversation, and records that.
    pub(crate) fn remove_seat(&mut self, member: AccountId, conversation: ConversationId) {
        let Some(account) = self.accounts.get_mut(member) else { return };
        account.seats.remove(&conversation);
        let left = Entry::new(ChangeKind::Left, conversation, 0, &account.identity.name);
        self.record_for(member, left);
    }
}

impl From<Stamp> for ChangeCursor {
    fn from(Stamp { message_id, sequence: (log_index, ordinal) }: Stamp) -> Self {
        Self { message_id, log_index, ordinal }
    }
}
