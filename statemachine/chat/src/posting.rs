//! Checks, stores and pushes new messages, and removes messages.

use replicator_proto::chat::v1::{File, Post, Send, Sent, chat_push::Event, chat_response};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat,
    accounts::AccountId,
    conversations::Seat,
    encode::{push, push_to_topic, reply},
    messages::{ConversationId, FileInfo, StoredMessage},
    refusal::Refusal,
};

const FILE_NAME_BYTES_MAX: usize = 255;
const MEDIA_TYPE_BYTES_MAX: usize = 100;

impl Chat {
    pub(crate) fn send(&mut self, context: &Context, send: Send, output: &mut Output) -> Result<(), Refusal> {
        let from = self.logins.get(context.session)?.clone();
        self.check_text(&send.text)?;
        let to = self.accounts.find_typed(&send.to).ok_or(Refusal::NO_SUCH_ACCOUNT)?.identity.id;
        self.deliver(context.session, StoredMessage::new(from, to, send.text, context.time_us), output)
    }

    pub(crate) fn post(&mut self, context: &Context, post: Post, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(context.session)?;
        let to = match post.conversation {
            0 => self.accounts.find_typed(&post.to).ok_or(Refusal::NO_SUCH_ACCOUNT)?.identity.id,
            id if !own.seats.contains_key(&id) => return Err(Refusal::NO_SUCH_CONVERSATION),
            id if self.groups.contains_key(&id) || self.accounts.get(id).is_some() => id,
            _ => return Err(Refusal::NO_SUCH_ACCOUNT),
        };
        let mut message = StoredMessage::new(own.identity.clone(), to, post.text, context.time_us);
        if post.reply_to != 0 {
            let answered = self.visible(own, post.reply_to)?.conversation(own.identity.id);
            if answered != to {
                return Err(Refusal::NO_SUCH_MESSAGE);
            }
            message.reply_to = post.reply_to;
        }
        if let Some(file) = post.file {
            message.file = Some(Box::new(self.file_info(context.session, file)?));
        }
        if message.file.is_none() || !message.text.is_empty() {
            self.check_text(&message.text)?;
        }
        message.mentions = self.mentioned(to, &message.text);
        self.deliver(context.session, message, output)
    }

    fn file_info(&self, session: SessionId, file: File) -> Result<FileInfo, Refusal> {
        let (name, media_type) = (file.name, file.media_type);
        if name.is_empty()
            || name.len() > FILE_NAME_BYTES_MAX
            || name.contains(|c: char| c.is_control() || c == '/' || c == '\\')
        {
            return Err(Refusal::invalid("a file's name has 1 to 255 bytes, without control characters and slashes"));
        }
        if media_type.len() > MEDIA_TYPE_BYTES_MAX || media_type.contains(char::is_control) {
            return Err(Refusal::invalid("a media type has at most 100 bytes, without control characters"));
        }
        let bytes =
            self.files.uploaded(session).ok_or_else(|| Refusal::invalid("upload the file before its message"))?;
        Ok(FileInfo { name, media_type, bytes })
    }

    pub(crate) fn check_text(&self, text: &str) -> Result<(), Refusal> {
        let text_bytes_max = self.config.text_bytes_max;
        if text.is_empty() || text.len() as u64 > text_bytes_max {
            return Err(Refusal::invalid(format!(
                "a text has 1 to {text_bytes_max} bytes; send a longer one as a file"
            )));
        }
        Ok(())
    }

    /// Stores a validated message, evicting old messages if needed. Then pushes it to the recipients, and replies.
    fn deliver(&mut self, session: SessionId, message: StoredMessage, output: &mut Output) -> Result<(), Refusal> {
        let (from, to, time_us) = (message.from.id, message.to, message.time_us);
        let recipient = self.accounts.get(to);
        let mut read = None;
        if recipient.is_some_and(|account| account.mailbox.len() as u64 >= self.config.mailbox_messages_max) {
            let oldest = recipient.and_then(|account| account.mailbox.oldest_read());
            read = Some(oldest.ok_or(Refusal::MAILBOX_FULL)?);
        }
        let old = [(from, to), (to, from)].map(|(member, id)| self.message_to_evict(member, id));
        if !self.has_capacity(&message, old[0]) {
            return Err(Refusal::MAILBOXES_FULL);
        }

        for id in old.into_iter().flatten() {
            self.remove_message(id);
        }
        if let Some(id) = read {
            self.discard_received(to, id);
        }
        let id = self.messages.take_id();
        if message.file.is_some() {
            self.files.attach(session, id);
        }
        let inserted = self.insert_message(id, message, Some(true));
        assert!(inserted, "message {id} is new");
        self.advance_mark(from, to);
        self.schedule_notifications(id, time_us);
        let pushed_to = self.push_new(session, id, output);
        reply(output, chat_response::Result::Sent(Sent { message_id: id, pushed_to, conversation: to, time_us }));
        Ok(())
    }

    /// Whether `message` fits within `max_stored_bytes` once the message `old` has been evicted.
    pub(crate) fn has_capacity(&self, message: &StoredMessage, old: Option<u64>) -> bool {
        let freed = old.and_then(|id| self.messages.get(id)).map_or(0, StoredMessage::stored_bytes);
        self.messages.bytes() + message.stored_bytes() - freed <= self.config.stored_bytes_max
    }

    /// If the conversation `id` of `member` is full, returns its oldest message, which a new message evicts.
    pub(crate) fn message_to_evict(&self, member: AccountId, id: ConversationId) -> Option<u64> {
        let thread = self.thread(self.accounts.get(member)?, id).ok()?;
        thread.first().copied().filter(|_| thread.len() as u64 >= self.config.conversation_messages_max)
    }

    /// Stores a message, and adds it to its conversation. For a direct message, `received` is `Some(is_unread)`, or
    /// `None` if the recipient has deleted it. Returns false if `id` is in use.
    pub(crate) fn insert_message(&mut self, id: u64, message: StoredMessage, received: Option<bool>) -> bool {
        let (from, to, has_mentions) = (message.from.clone(), message.to, !message.mentions.is_empty());
        if !self.messages.insert(id, message) {
            return false;
        }
        if let Some(group) = self.groups.get_mut(&to) {
            group.messages.insert(id);
            if has_mentions {
                group.mentioning.insert(id);
            }
            return true;
        }
        let mut to_name = None;
        if let Some(recipient) = self.accounts.get_mut(to)
            && let Some(unread) = received
        {
            to_name = Some(recipient.identity.name.clone());
            recipient.mailbox.insert(id, from.id, unread);
            let seat = || Seat { peer: Some(from.name.clone()), ..Seat::default() };
            recipient.seats.entry(from.id).or_insert_with(seat).held.insert(id);
        }
        if let Some(sender) = self.accounts.get_mut(from.id) {
            sender.seats.entry(to).or_insert_with(|| Seat { peer: to_name, ..Seat::default() }).held.insert(id);
        }
        true
    }

    /// Pushes a new message to the group's topic, or to the recipient's sessions and the sender's other sessions.
    /// Returns the number of the recipient's sessions, or 0 for a group.
    fn push_new(&self, session: SessionId, id: u64, output: &mut Output) -> u32 {
        let message = self.messages.get(id).expect("the message was inserted");
        let (from, to) = (message.from.id, message.to);
        let Some(recipient) = self.accounts.get(to) else {
            self.push_updated(session, id, message, output);
            return 0;
        };
        let view = || Event::Message(self.view(to, id, message, true));
        let pushed_to = push(output, recipient.sessions.iter().copied(), view);
        if from != to {
            self.push_to_own(session, id, message, output);
        }
        pushed_to
    }

    /// Pushes a message in its current form to the sender's other sessions.
    fn push_to_own(&self, session: SessionId, id: u64, message: &StoredMessage, output: &mut Output) {
        let sender = self.accounts.get(message.from.id);
        let others = sender.into_iter().flat_map(|account| account.sessions.iter().copied());
        let others = others.filter(|other| *other != session);
        push(output, others, || Event::Updated(self.view(message.from.id, id, message, false)));
    }

    /// Pushes a changed message: in a group to all members, and otherwise to the sender's other sessions.
    pub(crate) fn push_updated(&self, session: SessionId, id: u64, message: &StoredMessage, output: &mut Output) {
        match self.groups.get(&message.to) {
            Some(group) => {
                push_to_topic(output, group.topic.id, Event::Updated(self.view(0, id, message, false)));
            }
            None => self.push_to_own(session, id, message, output),
        }
    }

    /// Removes a received message from an account's mailbox and conversation. The sender keeps the message. Returns
    /// whether the account had it.
    pub(crate) fn discard_received(&mut self, own: AccountId, id: u64) -> bool {
        let account = self.accounts.get_mut(own).expect("a mailbox has an owner");
        if !account.mailbox.remove(id) {
            return false;
        }
        let from = self.messages.get(id).expect("a mailbox's messages exist").from.id;
        if from == own || !self.holds(from, own, id) {
            self.remove_message(id);
        } else {
            self.release(own, from, id);
        }
        true
    }

    /// Whether `member` still has this message in the conversation with `peer`.
    pub(crate) fn holds(&self, member: AccountId, peer: AccountId, id: u64) -> bool {
        let seat = self.accounts.get(member).and_then(|account| account.seats.get(&peer));
        seat.is_some_and(|seat| seat.held.contains(&id))
    }

    /// Removes message `id` from `member`'s side of the direct conversation with `peer`. An emptied conversation is
    /// removed for `member`.
    fn release(&mut self, member: AccountId, peer: AccountId, id: u64) {
        let Some(account) = self.accounts.get_mut(member) else { return };
        account.mailbox.remove(id);
        let Some(seat) = account.seats.get_mut(&peer) else { return };
        if seat.held.remove(&id) && seat.held.is_empty() {
            self.remove_seat(member, peer);
        }
    }

    /// Deletes a message for everybody.
    pub(crate) fn remove_message(&mut self, id: u64) {
        let Some(message) = self.messages.remove(id) else { return };
        self.files.remove(id);
        if let Some(group) = self.groups.get_mut(&message.to) {
            group.messages.remove(&id);
            group.mentioning.remove(&id);
            return;
        }
        self.release(message.to, message.from.id, id);
        self.release(message.from.id, message.to, id);
    }
}
