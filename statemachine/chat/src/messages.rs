//! All messages, by their ids. Mailboxes and conversations refer to them.

use std::collections::{BTreeMap, btree_map::Entry};

use prost::Message as _;
use replicator_proto::chat::v1::{GroupChange, GroupNotice};

use crate::accounts::{AccountId, Identity};

/// Bytes charged per message in addition to its text, for its id, sender, timestamps, first reaction and map entry.
const MESSAGE_OVERHEAD_BYTES: u64 = 128;
/// Bytes charged for each reaction to a message except the first, which `MESSAGE_OVERHEAD_BYTES` covers.
pub(crate) const REACTION_COUNTED_BYTES: u64 = 64;

/// Identifies a conversation from one member's perspective: the other account's id, or the group's id. Accounts and
/// groups share one id space.
pub(crate) type ConversationId = u64;

/// A message, without its id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredMessage {
    pub(crate) from: Identity,
    /// The recipient's account, or the group.
    pub(crate) to: ConversationId,
    pub(crate) text: String,
    pub(crate) time_us: i64,
    /// Time of the last edit, or 0 if the text was never changed.
    pub(crate) edited_us: i64,
    /// Id of the message that this message replies to, or 0.
    pub(crate) reply_to: u64,
    /// Reactions, at most one per account. In a direct conversation, only the recipient can react.
    pub(crate) reactions: Vec<(Identity, Box<str>)>,
    pub(crate) file: Option<Box<FileInfo>>,
    /// Accounts that the text mentions, or [`EVERYONE`](crate::mentions::EVERYONE). Only in groups.
    pub(crate) mentions: Vec<AccountId>,
    /// Set if this is a system message about a change that the sender made to the group.
    pub(crate) notice: Option<Box<GroupNotice>>,
}

/// The description of a file that was sent with a message. Its content is in [`Files`](crate::files::Files).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileInfo {
    pub(crate) name: String,
    pub(crate) media_type: String,
    pub(crate) bytes: u64,
}

impl StoredMessage {
    pub(crate) fn new(from: Identity, to: ConversationId, text: String, time_us: i64) -> Self {
        Self {
            from,
            to,
            text,
            time_us,
            edited_us: 0,
            reply_to: 0,
            reactions: Vec::new(),
            file: None,
            mentions: Vec::new(),
            notice: None,
        }
    }

    /// The conversation that the message belongs to, for one of its members.
    pub(crate) fn conversation(&self, member: u64) -> ConversationId {
        if self.to == member { self.from.id } else { self.to }
    }

    /// Returns the size that is counted for the message against `max_stored_bytes`.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let file = self.file.as_ref().map_or(0, |file| file.name.len() + file.media_type.len());
        let notice = self.notice.as_ref().map_or(0, |notice| notice.encoded_len());
        let reactions = self.reactions.len().saturating_sub(1) as u64;
        let bytes = self.text.len() + file + notice + size_of_val(&self.mentions[..]);
        MESSAGE_OVERHEAD_BYTES + bytes as u64 + reactions * REACTION_COUNTED_BYTES
    }

    /// Whether this message to a group can count as unread for `member`. A notice counts only for the accounts that it
    /// adds.
    pub(crate) fn is_news_for(&self, member: &Identity) -> bool {
        self.from.id != member.id
            && self.notice.as_ref().is_none_or(|notice| {
                matches!(notice.change(), GroupChange::Created | GroupChange::Added)
                    && notice.accounts.iter().any(|added| *added == *member.name)
            })
    }
}

/// All messages. *Invariant:* `bytes` is their total size, and all ids are below `next_id`.
#[derive(Debug)]
pub(crate) struct Messages {
    /// Messages are boxed, because each node of the map reserves space for 11 values, and is often half empty.
    by_id: BTreeMap<u64, Box<StoredMessage>>,
    bytes: u64,
    /// Message ids start at 1, ascend, and are never used twice.
    pub(crate) next_id: u64,
}

impl Default for Messages {
    fn default() -> Self {
        Self { by_id: BTreeMap::new(), bytes: 0, next_id: 1 }
    }
}

impl Messages {
    /// Size of all messages, limited by `max_stored_bytes`.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    pub(crate) fn get(&self, id: u64) -> Option<&StoredMessage> {
        self.by_id.get(&id).map(|message| &**message)
    }

    /// All messages from this id on.
    pub(crate) fn since(&self, id: u64) -> impl Iterator<Item = (u64, &StoredMessage)> {
        self.by_id.range(id..).map(|(id, message)| (*id, &**message))
    }

    /// Inserts a message. Returns false, and changes nothing, if `id` is in use.
    pub(crate) fn insert(&mut self, id: u64, message: StoredMessage) -> bool {
        let Entry::Vacant(free) = self.by_id.entry(id) else { return false };
        self.bytes += message.stored_bytes();
        free.insert(Box::new(message));
        true
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Box<StoredMessage>> {
        let message = self.by_id.remove(&id)?;
        self.bytes -= message.stored_bytes();
        Some(message)
    }

    /// Changes a message, and updates the total size. Returns None if there is no such message.
    pub(crate) fn change<T>(&mut self, id: u64, change: impl FnOnce(&mut StoredMessage) -> T) -> Option<T> {
        let message = self.by_id.get_mut(&id)?;
        self.bytes -= message.stored_bytes();
        let result = change(message);
        self.bytes += message.stored_bytes();
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_follows_every_change() {
        let from = Identity { id: 1, name: "a".into() };
        let mut messages = Messages::default();
        let message = StoredMessage::new(from.clone(), 2, "four".to_owned(), 0);
        assert!(messages.insert(1, message.clone()));
        assert!(!messages.insert(1, message));
        assert_eq!(messages.bytes(), 132);
        messages.change(1, |message| message.text.push('!'));
        for expected in [133, 197] {
            messages.change(1, |message| message.reactions.push((from.clone(), "ok".into())));
            assert_eq!(messages.bytes(), expected);
        }
        assert!(messages.remove(1).is_some() && messages.remove(1).is_none());
        assert_eq!(messages.bytes(), 0);
    }
}
