//! Checks, stores and pushes new messages.

use replicator_proto::chat::v1::{ChatPush, File, Post, Send, Sent, chat_push::Event, chat_response};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat,
    accounts::AccountId,
    encode::{push, push_to_topic, reply},
    ids::IdSet,
    message::StoredMessage,
    refusal::Refusal,
};

const FILE_NAME_BYTES_MAX: usize = 255;
const MEDIA_TYPE_BYTES_MAX: usize = 100;

impl Chat {
    pub(crate) fn send(&mut self, context: &Context, send: Send, output: &mut Output) -> Result<(), Refusal> {
        let from = self.logins.get(context.session)?.clone();
        self.check_text(&send.text)?;
        let to = self.accounts.find_typed(&send.to).ok_or(Refusal::NO_SUCH_ACCOUNT)?.identity.id;
        self.deliver(context.session, &StoredMessage::new(&from, to, send.text, context.time_us), output)
    }

    pub(crate) fn post(&mut self, context: &Context, post: Post, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(context.session)?;
        let to = match post.conversation {
            0 => self.accounts.find_typed(&post.to).ok_or(Refusal::NO_SUCH_ACCOUNT)?.identity.id,
            id if !own.seats.contains_key(&id) => return Err(Refusal::NO_SUCH_CONVERSATION),
            id if self.groups.contains_key(&id) || self.accounts.get(id).is_some() => id,
            _ => return Err(Refusal::NO_SUCH_ACCOUNT),
        };
        let from = own.identity.clone();
        let mut message = StoredMessage::new(&from, to, post.text, context.time_us);
        if post.reply_to != 0 {
            let answered = self.visible(own, post.reply_to)?.conversation(own.identity.id);
            if answered != to {
                return Err(Refusal::NO_SUCH_MESSAGE);
            }
            message.extras.reply_to = post.reply_to;
        }
        if let Some(file) = post.file {
            message.extras.file = Some(self.file_info(context.session, file)?);
        }
        if message.extras.file.is_none() || !message.text.is_empty() {
            self.check_text(&message.text)?;
        }
        message.extras.mentions = self.mentioned(to, &message.text);
        self.deliver(context.session, &message, output)
    }

    fn file_info(&self, session: SessionId, file: File) -> Result<File, Refusal> {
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
        Ok(File { name, media_type, bytes })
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

    /// Stores a validated message, pushes it to the recipients, and replies.
    fn deliver(&mut self, session: SessionId, message: &StoredMessage<'_>, output: &mut Output) -> Result<(), Refusal> {
        let StoredMessage { from, to, time_us, .. } = *message;
        let unread = self.accounts.get(to).map_or(0, |recipient| recipient.mailbox.unread.len());
        if unread as u64 >= self.config.mailbox_messages_max {
            return Err(Refusal::MAILBOX_FULL);
        }
        let id = self.store(message)?;
        if message.extras.file.is_some() {
            self.files.attach(session, id);
        }
        self.advance_mark(from, to);
        let pushed_to = self.push_new(session, id, message, output);
        reply(output, chat_response::Result::Sent(Sent { message_id: id, pushed_to, conversation: to, time_us }));
        Ok(())
    }

    /// Stores a new message if there is capacity, schedules its notifications, and returns its id.
    pub(crate) fn store(&mut self, message: &StoredMessage<'_>) -> Result<u64, Refusal> {
        let (from, to) = (message.from, message.to);
        let evicted = [(from, to), (to, from)].map(|(member, id)| self.message_to_evict(member, id));
        let freed = evicted[0].and_then(|id| self.messages.get(id)).map_or(0, |old| old.stored_bytes());
        self.check_message_capacity(message.stored_bytes().saturating_sub(freed))?;

        evicted.into_iter().flatten().for_each(|id| self.remove_message(id));
        let id = self.messages.take_id();
        self.insert_message(id, message);
        self.schedule_notifications(message);
        Ok(id)
    }

    /// Pushes a new message to the group's topic, or to the recipient's sessions and the sender's other sessions.
    /// Returns the number of the recipient's sessions, or 0 for a group.
    fn push_new(&self, session: SessionId, id: u64, message: &StoredMessage<'_>, output: &mut Output) -> u32 {
        let (from, to) = (message.from, message.to);
        let new = |event, thread: &IdSet| {
            let previous_id = thread.range(0, id - 1).next_back().unwrap_or(0);
            ChatPush { event: Some(event), previous_id }
        };
        if let Some(group) = self.groups.get(&to) {
            push_to_topic(
                output,
                group.topic.id,
                new(Event::Updated(self.view(0, id, message, false)), &group.messages),
            );
            return 0;
        }
        let [sender, recipient] = [from, to].map(|id| self.accounts.get(id).expect("the message was validated"));
        let received = || new(Event::Message(self.view(to, id, message, true)), &recipient.seats[&from].held);
        let pushed_to = push(output, recipient.sessions.iter().copied(), received);
        if from != to {
            let sent = || new(Event::Updated(self.view(from, id, message, false)), &sender.seats[&to].held);
            push(output, self.other_sessions(from, session), sent);
        }
        pushed_to
    }

    /// Returns the sessions of `account`, except `session`.
    fn other_sessions(&self, account: AccountId, session: SessionId) -> impl Iterator<Item = SessionId> {
        let sessions = self.accounts.get(account).into_iter().flat_map(|account| account.sessions.iter().copied());
        sessions.filter(move |other| *other != session)
    }

    /// Pushes a changed message: in a group to all members, and otherwise to the sender's other sessions.
    pub(crate) fn push_updated(&self, session: SessionId, id: u64, message: &StoredMessage<'_>, output: &mut Output) {
        match self.groups.get(&message.to) {
            Some(group) => {
                push_to_topic(output, group.topic.id, Event::Updated(self.view(0, id, message, false)));
            }
            None => {
                let updated = || Event::Updated(self.view(message.from, id, message, false));
                push(output, self.other_sessions(message.from, session), updated);
            }
        }
    }
}
