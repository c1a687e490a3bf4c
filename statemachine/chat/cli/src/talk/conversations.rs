//! The user's conversations, and which of their messages the user hasn't seen.

use std::collections::{BTreeMap, BTreeSet};

use replicator_proto::chat::v1::{self as chat, Message};

/// Identifies a conversation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Conversation {
    /// The conversation's id. 0 if it has no messages yet, or if the chat module doesn't know conversations.
    pub(super) id: u64,
    /// The other account's name, or the group's.
    pub(super) name: String,
    pub(super) is_group: bool,
}

impl Conversation {
    /// Returns the conversation with the account of this name, without the conversation's id.
    pub(super) fn with(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        match self.id == 0 || other.id == 0 {
            // Without ids, only accounts are compared by name. Groups always have ids, and their names aren't unique.
            true => !self.is_group && !other.is_group && self.name == other.name,
            false => self.id == other.id,
        }
    }
}

impl From<&chat::Conversation> for Conversation {
    fn from(listed: &chat::Conversation) -> Self {
        Self { id: listed.id, name: listed.name.clone(), is_group: listed.is_group }
    }
}

#[derive(Debug)]
struct ConversationState {
    place: Conversation,
    /// The topic to which a group's events are pushed.
    topic: String,
    /// Ids of unread messages that were received, but that the user hasn't seen on the screen yet.
    unseen: BTreeSet<u64>,
    /// Unread count from the last conversation listing, minus the messages that are in `unseen` or were seen since.
    older_unread: u64,
    /// The server's read position at the last conversation listing.
    read_up_to: u64,
    /// Id of the newest message that the user has seen.
    seen_up_to: u64,
    /// An unread message mentions the user if this id is greater than `seen_up_to`. The id may belong to a later
    /// message, because a listing reports only the number of mentions.
    mentioned_id: u64,
    /// Whether the user only wants to be told of messages that mention them.
    is_muted: bool,
}

impl ConversationState {
    fn new(place: Conversation) -> Self {
        Self {
            place,
            topic: String::new(),
            unseen: BTreeSet::new(),
            older_unread: 0,
            read_up_to: 0,
            seen_up_to: 0,
            mentioned_id: 0,
            is_muted: false,
        }
    }

    fn unread(&self) -> u64 {
        self.older_unread + self.unseen.len() as u64
    }
}

/// All known conversations, the latest ones first.
#[derive(Debug, Default)]
pub(super) struct Conversations {
    known: Vec<ConversationState>,
    /// Whether the chat module supports conversations (version 3 and later).
    pub(super) are_listed: bool,
}

/// Messages that the user has seen, to be marked as read: individually, or per conversation up to an id.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// Messages to mark individually, because their conversation has other unread messages, or because the chat module
    /// doesn't support conversations.
    pub(super) ids: Vec<u64>,
    /// For each conversation with nothing left unread, by id: the newest seen message.
    pub(super) up_to: BTreeMap<u64, u64>,
}

impl Conversations {
    /// Replaces the known conversations with `listed`, from the chat module, preserving their unseen messages.
    pub(super) fn update(&mut self, listed: &[chat::Conversation]) {
        let before = std::mem::take(&mut self.known);
        self.are_listed = true;
        self.known = listed
            .iter()
            .map(|listed| {
                let place = Conversation::from(listed);
                let known = before.iter().find(|known| known.place.is(&place));
                let mut unseen = known.map(|known| known.unseen.clone()).unwrap_or_default();
                // The user may have read these messages on another device.
                unseen.retain(|id| *id > listed.read_up_to);
                ConversationState {
                    topic: listed.topic.clone(),
                    older_unread: u64::from(listed.unread).saturating_sub(unseen.len() as u64),
                    unseen,
                    read_up_to: listed.read_up_to,
                    seen_up_to: listed.read_up_to,
                    mentioned_id: listed.last.as_ref().filter(|_| listed.mentions > 0).map_or(0, |last| last.id),
                    is_muted: listed.is_muted,
                    place,
                }
            })
            .collect();
    }

    pub(super) fn places(&self) -> impl Iterator<Item = &Conversation> {
        self.known.iter().map(|known| &known.place)
    }

    /// The topics to which the groups' events are pushed.
    pub(super) fn topics(&self) -> BTreeSet<String> {
        self.known.iter().map(|known| known.topic.clone()).filter(|topic| !topic.is_empty()).collect()
    }

    /// Returns the conversation of `message`. An unknown conversation is assumed to be a direct conversation with the
    /// sender. Returns `None` if that sender is the user, so that the conversations must be listed again.
    pub(super) fn of(&self, message: &Message, own_name: &str) -> Option<Conversation> {
        let listed = self.places().find(|place| place.id == message.conversation && place.id != 0);
        match listed {
            Some(place) => Some(place.clone()),
            None if message.from == own_name && message.conversation != 0 => None,
            None => Some(Conversation { id: message.conversation, name: message.from.clone(), is_group: false }),
        }
    }

    /// Finds a conversation by name. A direct conversation takes precedence over groups with the same name.
    ///
    /// # Errors
    /// If several groups have the name.
    pub(super) fn find(&self, name: &str) -> Result<Option<Conversation>, String> {
        let named = |is_group| self.places().filter(move |place| place.is_group == is_group && place.name == name);
        match (named(false).next(), named(true).count()) {
            (Some(place), _) => Ok(Some(place.clone())),
            (None, 0 | 1) => Ok(named(true).next().cloned()),
            _ => Err("several groups have this name; Alt-↓ goes to the next conversation".to_owned()),
        }
    }

    fn known(&mut self, place: &Conversation) -> &mut ConversationState {
        let at = self.known.iter().position(|known| known.place.is(place)).unwrap_or_else(|| {
            self.known.insert(0, ConversationState::new(place.clone()));
            0
        });
        &mut self.known[at]
    }

    /// Whether a message was unread when the conversations were listed.
    pub(super) fn is_unread(&self, message: &Message) -> bool {
        let known = self.known.iter().find(|known| known.place.id == message.conversation && known.place.id != 0);
        known.is_some_and(|known| known.unread() > 0 && message.id > known.read_up_to)
    }

    /// Records an unread message that isn't on the screen yet. `is_old` is true if the last listing's unread count
    /// included it.
    pub(super) fn add_unseen(&mut self, place: &Conversation, id: u64, is_old: bool) {
        let known = self.known(place);
        known.unseen.insert(id);
        known.older_unread = known.older_unread.saturating_sub(u64::from(is_old));
    }

    /// Records that an unread message is on the screen, and returns what to mark as read. `is_old` is true if the last
    /// listing's unread count included it.
    pub(super) fn see(&mut self, place: &Conversation, id: u64, is_old: bool) -> Seen {
        let known = self.known(place);
        known.unseen.remove(&id);
        known.older_unread = known.older_unread.saturating_sub(u64::from(is_old));
        known.seen_up_to = known.seen_up_to.max(id);
        match known.place.id {
            place if place != 0 && known.unread() == 0 => {
                Seen { ids: Vec::new(), up_to: BTreeMap::from([(place, known.seen_up_to)]) }
            }
            _ => Seen { ids: vec![id], up_to: BTreeMap::new() },
        }
    }

    /// Records that the user sees all new messages of a conversation, or of all conversations if `place` is None.
    /// `newest` is the last message of the conversation, if its history is on the screen.
    pub(super) fn see_all(&mut self, place: Option<&Conversation>, newest: Option<u64>) -> Seen {
        let mut seen = Seen::default();
        let shown = self.known.iter_mut().filter(|known| place.is_none_or(|place| known.place.is(place)));
        for known in shown {
            let had_unread = known.unread() > 0;
            known.seen_up_to = known.seen_up_to.max(known.unseen.last().copied().unwrap_or(0)).max(newest.unwrap_or(0));
            if newest.is_some() {
                known.older_unread = 0;
            }
            let ids = std::mem::take(&mut known.unseen);
            if known.place.id == 0 || known.unread() > 0 {
                seen.ids.extend(ids);
            } else if had_unread {
                seen.up_to.insert(known.place.id, known.seen_up_to);
            }
        }
        seen
    }

    /// The oldest message that was received, but that the user hasn't seen on the screen yet.
    pub(super) fn first_unseen(&self) -> Option<u64> {
        self.known.iter().filter_map(|known| known.unseen.first()).min().copied()
    }

    /// Records an unread message that mentions the user.
    pub(super) fn add_mention(&mut self, place: &Conversation, id: u64) {
        self.known(place).mentioned_id = id;
    }

    /// Yields `(conversation, unread count, is the user mentioned)` for conversations with unread messages. Skips muted
    /// conversations unless they mention the user.
    pub(super) fn notable(&self) -> impl Iterator<Item = (&Conversation, u64, bool)> {
        let unread = self.known.iter().filter(|known| known.unread() > 0);
        let notable = unread.map(|known| (known, known.mentioned_id > known.seen_up_to));
        let notable = notable.filter(|(known, is_mentioned)| *is_mentioned || !known.is_muted);
        notable.map(|(known, is_mentioned)| (&known.place, known.unread(), is_mentioned))
    }

    /// Yields each conversation that has unread messages, with their count.
    pub(super) fn unread(&self) -> impl Iterator<Item = (&Conversation, u64)> {
        self.known.iter().filter(|known| known.unread() > 0).map(|known| (&known.place, known.unread()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(id: u64, name: &str, unread: u32) -> chat::Conversation {
        chat::Conversation { id, name: name.to_owned(), unread, ..Default::default() }
    }

    fn bob() -> Conversation {
        Conversation { id: 7, name: "bob".to_owned(), is_group: false }
    }

    #[test]
    fn messages_read_on_another_device_are_seen() {
        let mut conversations = Conversations::default();
        [15, 16].into_iter().for_each(|id| conversations.add_unseen(&bob(), id, false));
        conversations.update(&[chat::Conversation { read_up_to: 15, ..listed(7, "bob", 1) }]);
        assert_eq!(
            (conversations.unread().collect::<Vec<_>>(), conversations.first_unseen()),
            (vec![(&bob(), 1)], Some(16))
        );
        conversations.update(&[chat::Conversation { read_up_to: 16, ..listed(7, "bob", 0) }]);
        assert_eq!((conversations.unread().count(), conversations.first_unseen()), (0, None));
    }

    #[test]
    fn muted_conversation_is_notable_while_it_mentions_the_user() {
        let mut conversations = Conversations::default();
        let last = Some(Message { id: 15, ..Message::default() });
        let muted = chat::Conversation { is_muted: true, ..listed(7, "bob", 2) };
        conversations.update(&[chat::Conversation { mentions: 1, last, ..muted.clone() }]);
        assert_eq!(conversations.notable().collect::<Vec<_>>(), [(&bob(), 2, true)]);
        conversations.update(&[muted]);
        assert_eq!(conversations.notable().count(), 0);
        conversations.add_unseen(&bob(), 16, false);
        conversations.add_mention(&bob(), 16);
        assert_eq!(conversations.notable().collect::<Vec<_>>(), [(&bob(), 3, true)]);
    }

    #[test]
    fn conversation_is_read_when_all_of_it_was_seen() {
        let mut conversations = Conversations::default();
        conversations.update(&[listed(7, "bob", 2)]);
        assert_eq!(conversations.see(&bob(), 12, true), Seen { ids: vec![12], up_to: BTreeMap::new() });
        conversations.add_unseen(&bob(), 15, false);
        assert_eq!(conversations.unread().collect::<Vec<_>>(), [(&bob(), 2)]);
        assert_eq!(conversations.first_unseen(), Some(15));
        // The lobby shows the new messages, but not the older unread ones.
        assert_eq!(conversations.see_all(None, None), Seen { ids: vec![15], up_to: BTreeMap::new() });
        assert_eq!(conversations.see_all(Some(&bob()), Some(15)).up_to, BTreeMap::from([(7, 15)]));
        assert_eq!(conversations.unread().count(), 0);
        assert_eq!(conversations.see(&bob(), 16, false).up_to, BTreeMap::from([(7, 16)]));
    }

    #[test]
    fn message_that_was_missed_while_offline_is_counted_once() {
        let mut conversations = Conversations::default();
        conversations.update(&[listed(7, "bob", 0)]);
        conversations.add_unseen(&bob(), 15, false);
        conversations.update(&[listed(7, "bob", 2)]); // after the connection was lost, with message 16
        conversations.add_unseen(&bob(), 16, true);
        assert_eq!(conversations.unread().collect::<Vec<_>>(), [(&bob(), 2)]);
    }

    #[test]
    fn conversations_are_known_by_name_until_they_are_listed() {
        let mut conversations = Conversations::default();
        conversations.add_unseen(&Conversation::with("bob"), 3, false);
        assert_eq!(conversations.see_all(None, None), Seen { ids: vec![3], up_to: BTreeMap::new() });
        conversations.update(&[listed(7, "bob", 0), chat::Conversation { is_group: true, ..listed(8, "bob", 0) }]);
        assert_eq!(conversations.find("bob"), Ok(Some(bob())));
        assert_eq!(conversations.find("eve"), Ok(None));
    }

    #[test]
    fn groups_of_the_same_name_are_not_confused() {
        let group = |id| chat::Conversation { is_group: true, topic: format!("t{id}"), ..listed(id, "team", 0) };
        let mut conversations = Conversations::default();
        conversations.update(&[group(1), group(2)]);
        assert!(conversations.find("team").is_err());
        assert_eq!(conversations.topics().len(), 2);
    }
}
