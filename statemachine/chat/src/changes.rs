//! Changes to existing messages: reactions, edits and unsending.

use replicator_proto::chat::v1::{
    ChangeKind, Done, Edit, Edited, React, Reacted, ReactionNotice, Unsend, Unsent, chat_push::Event, chat_response,
};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat,
    accounts::Identity,
    capacity::ITEM_BYTES,
    encode::{push, push_to_topic, reply},
    journal::Entry,
    message::{StoredMessage, StoredReaction},
    refusal::Refusal,
};

/// Size limit of a reaction, enough for an emoji of several code points.
const REACTION_BYTES_MAX: usize = 32;
const REACTIONS_MAX: usize = 100;

impl Chat {
    /// Deletes message `id` for everybody, and notifies the conversation's members. In a direct conversation, the
    /// requesting `session` isn't notified.
    pub(crate) fn take_back(&mut self, session: SessionId, id: u64, output: &mut Output) {
        let Some(message) = self.messages.get(id) else { return };
        let (from, to) = (message.from, message.to);
        let unsent = |conversation| Event::Unsent(Unsent { conversation, message_id: id });
        match self.groups.get(&to) {
            Some(group) => push_to_topic(output, group.topic.id, unsent(to)),
            None => {
                for (account, conversation) in [(to, from), (from, to)].into_iter().take(if from == to { 1 } else { 2 })
                {
                    let sessions = self.accounts.get(account).into_iter().flat_map(|account| &account.sessions);
                    push(output, sessions.copied().filter(|other| *other != session), || unsent(conversation));
                }
            }
        }
        self.record_for_readers(Entry::new(ChangeKind::Deleted, 0, id, &message.from_name.into()));
        self.remove_message(id);
    }

    pub(crate) fn unsend(&mut self, session: SessionId, unsend: &Unsend, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let message = self.visible(own, unsend.message_id)?;
        if message.from != own.identity.id || message.extras.notice.is_some() {
            return Err(Refusal::NOT_YOURS);
        }
        self.take_back(session, unsend.message_id, output);
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    /// Sets or removes the caller's reaction to a message. Reacting to one's own message is allowed only in notes to
    /// self.
    pub(crate) fn react(&mut self, session: SessionId, react: React, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?.identity.clone();
        let React { message_id, reaction } = react;
        check_reaction(&reaction)?;
        let message = self.visible(self.own(session)?, message_id)?;
        if message.from == own.id && message.to != own.id {
            return Err(Refusal::NO_SUCH_MESSAGE);
        }
        let mut changed = message.clone();
        let reactions = &mut changed.extras.reactions;
        match reactions.iter().position(|known| known.from == own.id) {
            Some(place) if reaction.is_empty() => drop(reactions.remove(place)),
            Some(place) => reactions[place].reaction.clone_from(&reaction),
            None if reaction.is_empty() => {}
            None if reactions.len() >= REACTIONS_MAX => {
                return Err(Refusal::limit_reached("the message has 100 reactions, and no room for another one"));
            }
            None => {
                self.check_memory(ITEM_BYTES)?;
                let from_name = own.name.to_string();
                reactions.push(StoredReaction { from: own.id, from_name, reaction: reaction.clone() });
            }
        }
        self.check_message_capacity(changed.stored_bytes().saturating_sub(message.stored_bytes()))?;

        let extras = changed.extras;
        self.messages.change(message_id, |message| message.extras = extras).expect("the message was found");
        let reacted = Entry::new(ChangeKind::Reacted, 0, message_id, &own.name);
        self.record_for_readers(Entry { reaction: reaction.as_str().into(), ..reacted });
        let pushed_to = self.push_reaction(session, &own, message_id, reaction, output);
        reply(output, chat_response::Result::Reacted(Reacted { pushed_to }));
        Ok(())
    }

    fn push_reaction(
        &self,
        session: SessionId,
        own: &Identity,
        message_id: u64,
        reaction: String,
        output: &mut Output,
    ) -> u32 {
        let message = self.messages.get(message_id).expect("the message was found");
        if self.groups.contains_key(&message.to) {
            self.push_updated(session, message_id, &message, output);
            return 0;
        }
        let sender = self.accounts.get(message.from);
        let sessions = sender.into_iter().flat_map(|account| account.sessions.iter().copied());
        let from = own.name.to_string();
        let pushed_to = push(output, sessions, || Event::Reaction(ReactionNotice { message_id, from, reaction }));
        if message.from != own.id {
            let others = self.accounts.get(own.id).into_iter().flat_map(|account| account.sessions.iter().copied());
            let view = || Event::Updated(self.view(own.id, message_id, &message, false));
            push(output, others.filter(|other| *other != session), view);
        }
        pushed_to
    }

    /// Changes the text of a message that the caller has sent.
    pub(crate) fn edit(&mut self, context: &Context, edit: Edit, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(context.session)?;
        let (own_id, id) = (own.identity.id, edit.message_id);
        self.check_text(&edit.text)?;
        // A caller that sets `edit.to` gets an error if the recipient has deleted the message.
        let gone = || {
            Refusal::no_such_message("the recipient's mailbox has no such message of yours; it may have been deleted")
        };
        if !edit.to.is_empty() {
            let recipient = self.accounts.find_typed(&edit.to).ok_or(Refusal::NO_SUCH_ACCOUNT)?;
            if !recipient.mailbox.received.contains(id) {
                return Err(gone());
            }
        }
        let is_own = |message: &StoredMessage<'_>| message.from == own_id && message.extras.notice.is_none();
        let message = self.visible(own, id).ok().filter(is_own).ok_or_else(gone)?;
        self.check_message_capacity(edit.text.len().saturating_sub(message.text.len()) as u64)?;

        let mentions = self.mentioned(message.to, &edit.text);
        self.record_for_readers(Entry::new(ChangeKind::Edited, 0, id, &own.identity.name));
        self.change_message(id, |message| {
            message.text = edit.text.into();
            (message.extras.edited_us, message.extras.mentions) = (context.time_us, mentions);
        });
        let message = self.messages.get(id).expect("the message was found");
        let recipient = self.accounts.get(message.to).filter(|account| account.mailbox.received.contains(id));
        let pushed_to = recipient.map_or(0, |account| {
            let view = || Event::Edited(self.view(message.to, id, &message, account.mailbox.unread.contains(id)));
            push(output, account.sessions.iter().copied(), view)
        });
        if message.to != own_id {
            self.push_updated(context.session, id, &message, output);
        }
        reply(output, chat_response::Result::Edited(Edited { pushed_to }));
        Ok(())
    }
}

/// Validates a reaction. The empty string is valid, and means "remove my reaction".
pub(crate) fn check_reaction(reaction: &str) -> Result<(), Refusal> {
    if reaction.len() > REACTION_BYTES_MAX || reaction.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(Refusal::invalid("a reaction has at most 32 bytes, without white space and control characters"));
    }
    Ok(())
}
