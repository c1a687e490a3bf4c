//! Conversations: which messages each member can see, their summaries, and paginated history.

use std::rc::Rc;

use prost::encoding::message::encoded_len;
use replicator_proto::chat::v1::{
    Conversation, ConversationChanged, Conversations, ListConversations, ListHistory, Message, Messages, Mute, Quote,
    Reaction, chat_push::Event, chat_response,
};
use statemachine::{Output, SessionId};

use crate::{
    Chat,
    accounts::{Account, AccountId},
    encode::{push, reply},
    ids::IdSet,
    journal::Stamp,
    message::{ConversationId, StoredMessage, StoredReaction},
    queries::page_limit,
    refusal::Refusal,
    search::{Search, letters},
    unread::Unread,
};

const CONVERSATIONS_MAX: usize = 100;
const QUOTED_BYTES_MAX: usize = 200;
const SEARCH_BYTES_MAX: usize = 256;
/// Maximum number of bytes searched per page of results, about 2 ms of work. Bounded because a running query blocks the
/// application of log entries.
const SEARCHED_BYTES_MAX: usize = 256 << 10;

/// An account's membership in a conversation.
#[derive(Debug, Default)]
pub(crate) struct Seat {
    /// Name of the other account, which may have been deleted. None for a group.
    pub(crate) peer: Option<Rc<str>>,
    /// Ids of the sent and received messages that this account can see. Empty for a group, whose messages are in
    /// `Group::messages`.
    pub(crate) held: IdSet,
    /// In a group, an id between the messages before and after the account joined, or 0 if that is unknown.
    pub(crate) joined_id: u64,
    /// The read mark: messages up to this id are read. In a group, that includes those before the account joined.
    /// *Invariant:* the four sets below have only greater ids.
    pub(crate) read_id: u64,
    /// The unread messages of a direct conversation. In a group, only the unread notice that added the account.
    pub(crate) unread: IdSet,
    /// The account's own messages to the group, without notices.
    pub(crate) own: IdSet,
    /// The messages of `own` that mention `@everyone`.
    pub(crate) own_to_everyone: IdSet,
    /// The messages of other members that mention the account by its name, and don't mention `@everyone`.
    pub(crate) mentioning: IdSet,
    /// Whether the account wants no notifications of the conversation's messages.
    pub(crate) is_muted: bool,
    /// When the conversation last changed for this account alone, for example because it was read.
    pub(crate) changed: Stamp,
}

impl Chat {
    /// The account that the session is logged in to.
    pub(crate) fn own(&self, session: SessionId) -> Result<&Account, Refusal> {
        let identity = self.logins.get(session)?;
        Ok(self.accounts.get(identity.id).expect("who is logged in exists"))
    }

    /// Returns the ids of the messages in `conversation` that the account `own` can see.
    pub(crate) fn thread<'a>(&'a self, own: &'a Account, conversation: ConversationId) -> Result<&'a IdSet, Refusal> {
        let seat = own.seats.get(&conversation).ok_or(Refusal::NO_SUCH_CONVERSATION)?;
        Ok(self.groups.get(&conversation).map_or(&seat.held, |group| &group.messages))
    }

    /// Returns a message, if the account can see it.
    pub(crate) fn visible(&self, own: &Account, id: u64) -> Result<StoredMessage<'_>, Refusal> {
        let message = self.messages.get(id).ok_or(Refusal::NO_SUCH_MESSAGE)?;
        let thread = self.thread(own, message.conversation(own.identity.id));
        thread.ok().filter(|thread| thread.contains(id)).and(Some(message)).ok_or(Refusal::NO_SUCH_MESSAGE)
    }

    /// Converts a stored message to its protobuf form, from the perspective of the account `member`.
    pub(crate) fn view(&self, member: AccountId, id: u64, message: &StoredMessage<'_>, unread: bool) -> Message {
        let extras = &message.extras;
        let reaction = |it: &StoredReaction| Reaction { from: it.from_name.clone(), reaction: it.reaction.clone() };
        let direct_reaction = extras.reactions.first().filter(|_| !self.groups.contains_key(&message.to));
        Message {
            id,
            from: message.from_name.to_owned(),
            from_deleted: self.accounts.is_deleted(message.from),
            text: message.text.to_string(),
            time_us: message.time_us,
            unread,
            reaction: direct_reaction.map_or(String::new(), |first| first.reaction.clone()),
            edited_us: extras.edited_us,
            conversation: message.conversation(member),
            reply_to: (extras.reply_to != 0).then(|| self.quote(extras.reply_to)),
            file: extras.file.clone(),
            reactions: extras.reactions.iter().map(reaction).collect(),
            mentions: self.mentioned_names(message),
            notice: extras.notice.clone(),
        }
    }

    /// Returns the beginning of a message, for a reply to it.
    fn quote(&self, message_id: u64) -> Quote {
        let Some(message) = self.messages.get(message_id) else { return Quote { message_id, ..Quote::default() } };
        let text = &message.text[..message.text.floor_char_boundary(QUOTED_BYTES_MAX)];
        Quote { message_id, from: message.from_name.to_owned(), text: text.to_owned() }
    }

    /// Returns the summary of conversation `id` (name, unread count, last message) for the session's account.
    pub(crate) fn conversation(&self, session: SessionId, id: ConversationId) -> Result<Conversation, Refusal> {
        let own = self.own(session)?;
        let thread = self.thread(own, id)?;
        let unread = self.unread(own, id);
        let group = self.groups.get(&id);
        let last = thread.last().and_then(|id| Some((id, self.messages.get(id)?)));
        Ok(Conversation {
            id,
            name: self.conversation_name(own, id).to_owned(),
            is_group: group.is_some(),
            is_deleted: group.is_none() && self.accounts.is_deleted(id),
            members: group.map_or(0, |group| group.members.len() as u32),
            topic: group.map_or_else(String::new, |group| group.topic.name()),
            unread: unread.count(),
            read_up_to: unread.read_up_to(),
            last: last.map(|(id, message)| self.view(own.identity.id, id, &message, unread.contains(id))),
            mentions: unread.count_mentions(),
            is_muted: own.seats[&id].is_muted,
        })
    }

    fn conversation_name<'a>(&'a self, own: &'a Account, id: ConversationId) -> &'a str {
        self.groups.get(&id).map_or_else(|| own.seats[&id].peer.as_deref().unwrap_or_default(), |group| &group.name)
    }

    pub(crate) fn list_conversations(
        &self,
        session: SessionId,
        list: &ListConversations,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let limit = match list.page_size as usize {
            0 => CONVERSATIONS_MAX,
            limit @ 1..=CONVERSATIONS_MAX => limit,
            _ => return Err(Refusal::invalid("a page of conversations has 1 to 100")),
        };
        let mut conversations = Vec::new();
        let mut next_page_token = 0;
        if list.conversation != 0 {
            conversations.push(self.conversation(session, list.conversation)?);
        } else {
            // Each message id belongs to one conversation, so no two conversations have the same sort key.
            let wanted = (!list.name.is_empty()).then(|| letters(&list.name));
            let is_wanted = |id| wanted.as_ref().is_none_or(|name| letters(self.conversation_name(own, id)) == *name);
            let ids = own.seats.keys().copied().filter(|id| is_wanted(*id));
            let mut places: Vec<(u64, ConversationId)> = ids.map(|id| (self.place(own, id), id)).collect();
            places.retain(|(place, _)| list.page_token == 0 || *place < list.page_token);
            places.sort_unstable_by(|a, b| b.cmp(a));
            if places.len() > limit {
                next_page_token = places[limit - 1].0;
                places.truncate(limit);
            }
            for (_, id) in places {
                conversations.push(self.conversation(session, id)?);
            }
        }
        reply(output, chat_response::Result::Conversations(Conversations { conversations, next_page_token }));
        Ok(())
    }

    /// Returns a conversation's sort key in the list: the id of its newest message, or of the last one that was read.
    /// For a group without messages, that is the id that was reserved when the account joined.
    fn place(&self, own: &Account, id: ConversationId) -> u64 {
        let last = self.thread(own, id).ok().and_then(IdSet::last);
        last.unwrap_or(0).max(own.seats[&id].read_id)
    }

    pub(crate) fn list_history(
        &self,
        session: SessionId,
        list: &ListHistory,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let thread = self.thread(own, list.conversation)?;
        let limit = page_limit(list.page_size)?;
        if list.search.len() > SEARCH_BYTES_MAX {
            return Err(Refusal::invalid("a text to search for has at most 256 bytes"));
        }
        let unread = self.unread(own, list.conversation);
        let ids = thread.range(list.after_id, list.before_id.checked_sub(1).unwrap_or(u64::MAX));
        let mut search = Search::new(&list.search);
        let found = if list.after_id == 0 {
            let mut found = self.search(own, unread, ids.rev(), &mut search, limit);
            found.messages.reverse();
            found
        } else {
            self.search(own, unread, ids, &mut search, limit)
        };
        reply(output, chat_response::Result::Messages(Messages { unread: unread.count().into(), ..found }));
        Ok(())
    }

    /// Returns up to `limit` of the messages in `ids` that match `search`. Stops early at `SEARCHED_BYTES_MAX` or
    /// `max_answer_bytes`.
    fn search(
        &self,
        own: &Account,
        unread: Unread<'_>,
        ids: impl Iterator<Item = u64>,
        search: &mut Search,
        limit: usize,
    ) -> Messages {
        let (mut found, mut bytes, mut searched) = (Messages::default(), 0, 0);
        for id in ids {
            if found.messages.len() == limit || searched >= SEARCHED_BYTES_MAX {
                return Messages { more: true, ..found };
            }
            let Some(message) = self.messages.get(id) else { continue };
            if !search.matches(&message, &mut searched) {
                found.next_id = id;
                continue;
            }
            let view = self.view(own.identity.id, id, &message, unread.contains(id));
            bytes += encoded_len(1, &view) as u64;
            if !found.messages.is_empty() && bytes > self.config.answer_bytes_max {
                return Messages { more: true, ..found };
            }
            found.messages.push(view);
            found.next_id = id;
        }
        found
    }

    /// Records that conversations have changed for the session's account, and notifies its other sessions.
    pub(crate) fn note_changed(
        &mut self,
        session: SessionId,
        conversations: impl IntoIterator<Item = ConversationId>,
        output: &mut Output,
    ) {
        let Ok(own) = self.own(session) else { return };
        let (own, mut others) = (own.identity.id, own.sessions.clone());
        others.retain(|other| *other != session);
        for conversation in conversations {
            self.touch_seat(own, conversation);
            push(output, others.iter().copied(), || Event::ConversationChanged(ConversationChanged { conversation }));
        }
    }

    pub(crate) fn mute(&mut self, session: SessionId, mute: &Mute, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?.identity.id;
        let account = self.accounts.get_mut(own).expect("who is logged in exists");
        let seat = account.seats.get_mut(&mute.conversation).ok_or(Refusal::NO_SUCH_CONVERSATION)?;
        if std::mem::replace(&mut seat.is_muted, mute.is_muted) != mute.is_muted {
            self.note_changed(session, [mute.conversation], output);
        }
        reply(output, chat_response::Result::Conversation(self.conversation(session, mute.conversation)?));
        Ok(())
    }
}
