//! Typing and presence notices: queries that push events and change nothing.
//!
//! The caller lists the recipients, so a notice's cost depends only on their number, not on the number of accounts.

use std::collections::BTreeSet;

use replicator_proto::chat::v1::{
    Announce, Notified, Presence, PresenceNotice, Typing, TypingIn, TypingNotice, chat_push, chat_response,
};
use statemachine::{Output, SessionId};

use crate::{
    Chat,
    accounts::Account,
    encode::{push, push_to_topic, reply},
    refusal::Refusal,
};

/// Limit on the accounts that one announcement names.
const ACCOUNTS_MAX: usize = 100;
/// Limit on the sessions that one notice reaches, so that its events have at most about 100 KB.
const SESSIONS_MAX: usize = 1_000;

impl Chat {
    /// Tells an account's sessions that the caller is typing a message to it.
    pub(crate) fn typing(&self, session: SessionId, typing: &Typing, output: &mut Output) -> Result<(), Refusal> {
        self.logins.get(session)?;
        let to = self.accounts.find_typed(&typing.to).ok_or(Refusal::NO_SUCH_ACCOUNT)?;
        self.typing_to(session, to, output)
    }

    fn typing_to(&self, session: SessionId, to: &Account, output: &mut Output) -> Result<(), Refusal> {
        let from = self.logins.get(session)?;
        let notice = TypingNotice { from: from.name.to_string(), conversation: from.id };
        notify(session, [to], chat_push::Event::Typing(notice), output);
        Ok(())
    }

    /// Tells the other members of a conversation that the caller is typing a message.
    pub(crate) fn typing_in(&self, session: SessionId, typing: &TypingIn, output: &mut Output) -> Result<(), Refusal> {
        let (own, conversation) = (self.own(session)?, typing.conversation);
        if !own.seats.contains_key(&conversation) {
            return Err(Refusal::NO_SUCH_CONVERSATION);
        }
        let Some(group) = self.groups.get(&conversation) else {
            let to = self.accounts.get(conversation).ok_or(Refusal::NO_SUCH_ACCOUNT)?;
            return self.typing_to(session, to, output);
        };
        let notice = TypingNotice { from: own.identity.name.to_string(), conversation };
        push_to_topic(output, group.topic.id, chat_push::Event::Typing(notice));
        reply(output, chat_response::Result::Notified(Notified { sessions: 0 }));
        Ok(())
    }

    /// Tells the sessions of some accounts that the caller has come online or is leaving.
    pub(crate) fn announce(&self, session: SessionId, announce: &Announce, output: &mut Output) -> Result<(), Refusal> {
        let account = self.logins.get(session)?.name.to_string();
        if announce.to.len() > ACCOUNTS_MAX {
            return Err(Refusal::invalid("an announcement names at most 100 accounts; send several"));
        }
        if !matches!(announce.presence(), Presence::Here | Presence::Gone) {
            return Err(Refusal::invalid("an announcement says that one is here or that one goes"));
        }
        let names: BTreeSet<&str> = announce.to.iter().map(String::as_str).collect();
        let to = names.into_iter().filter_map(|name| self.accounts.find(name));
        let notice = PresenceNotice { account, presence: announce.presence, asks: announce.asks };
        notify(session, to, chat_push::Event::Presence(notice), output);
        Ok(())
    }
}

/// Pushes `event` to the sessions of the accounts in `to`, except `caller`, and replies with the number of sessions.
fn notify<'a>(
    caller: SessionId,
    to: impl IntoIterator<Item = &'a Account>,
    event: chat_push::Event,
    output: &mut Output,
) {
    let sessions = to.into_iter().flat_map(|account| account.sessions.iter().copied());
    let others = sessions.filter(|session| *session != caller).take(SESSIONS_MAX);
    let sessions = push(output, others, || event);
    reply(output, chat_response::Result::Notified(Notified { sessions }));
}
