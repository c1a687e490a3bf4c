//! Executes requests. Each handler validates everything before it changes the state and replies.

use std::collections::BTreeSet;

use prost::Message;
use replicator_proto::chat::v1::{
    AccountDeleted, ChangeKind, ChatRequest, Deleted, LoggedOut, Marked, Messages, Register, Registered,
    chat_push::Event, chat_request::Action, chat_response,
};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat,
    accounts::AccountId,
    credentials::PublicKey,
    encode::{push, reply},
    journal::Entry,
    mentions::EVERYONE_NAME,
    names::{check_name, check_visible},
    refusal::Refusal,
};

/// Maximum number of messages or names in one request or response.
const MESSAGES_MAX: usize = 1_000;
/// True in the package `chat-v1-module`, which builds this source as the module that the demo swaps out. That module
/// rejects new reactions and edits, but keeps and shows stored ones.
const IS_V1: bool = matches!(env!("CARGO_PKG_VERSION_MAJOR").as_bytes(), b"1");

impl Chat {
    /// Executes a request.
    ///
    /// # Errors
    /// The reason why the request was rejected. A rejected request has no effect.
    pub(crate) fn execute(&mut self, context: &Context, request: &[u8], output: &mut Output) -> Result<(), Refusal> {
        if request.len() > self.config.request_bytes_max() {
            return Err(Refusal::invalid("the request is longer than any that this server takes"));
        }
        let request = ChatRequest::decode(request)
            .map_err(|error| Refusal::invalid(format!("not a chat.v1.ChatRequest: {error}")))?;
        let session = context.session;
        match request.action.ok_or(Refusal::UNKNOWN_ACTION)? {
            Action::Register(register) => self.register_uninvited(context, &register, output),
            Action::Login(login) => self.login(context, &login, output),
            Action::Logout(_) => self.logout(context, output),
            Action::Send(send) => self.send(context, send, output),
            Action::ReadNext(read_next) => self.read_next(session, read_next.limit, output),
            Action::MarkRead(mark_read) => self.mark_read(session, &mark_read.message_ids, output),
            Action::DeleteMessages(delete) => self.delete_messages(session, &delete.message_ids, output),
            Action::DeleteAccount(_) => self.delete_account(context, false, output),
            Action::React(_) | Action::Edit(_) if IS_V1 => Err(Refusal::UNKNOWN_ACTION),
            Action::React(react) => self.react(session, react, output),
            Action::Edit(edit) => self.edit(context, edit, output),
            Action::Post(post) => self.post(context, post, output),
            Action::Unsend(unsend) => self.unsend(session, &unsend, output),
            Action::ReadUpTo(read) => self.read_up_to(session, &read, output),
            Action::CreateGroup(new) => self.create_group(context, &new, output),
            Action::Invite(invite) => self.invite(context, &invite, output),
            Action::LeaveGroup(leave) => self.leave_group(context, &leave, output),
            Action::RenameGroup(rename) => self.rename_group(context, &rename, output),
            Action::Upload(upload) => self.upload(session, &upload, output),
            Action::ChangePassword(change) => self.change_password(session, &change, output),
            Action::SetRecoveryKey(set) => self.set_recovery_key(session, &set, output),
            Action::AddDevice(add) => self.add_device(context, &add, output),
            Action::DeviceLogin(login) => self.device_login(context, &login, output),
            Action::EndLogin(end) => self.end_login(session, &end, output),
            Action::EraseAccount(_) => self.delete_account(context, true, output),
            Action::RemoveMember(remove) => self.exclude(context, &remove, output),
            Action::SetAdmin(set) => self.set_admin(context, &set, output),
            Action::Mute(mute) => self.mute(session, &mute, output),
            Action::ChangeSettings(change) => self.change_settings(context, change, output),
            Action::SetWebPush(set) => self.set_web_push(session, &set, output),
            Action::RegisterInvited(invited) => self.register_invited(context, invited, output),
            Action::SetInvitation(set) => self.set_invitation(context, &set, output),
            Action::Block(block) => self.block(context, &block, output),
        }
    }

    pub(crate) fn register(
        &mut self,
        context: &Context,
        register: &Register,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        check_name(&register.account)?;
        check_visible(&register.account)?;
        let key = PublicKey::new(&register.public_key)?;
        if register.account.eq_ignore_ascii_case(EVERYONE_NAME) {
            return Err(Refusal::invalid("@everyone mentions all members of a group; choose another name"));
        }
        if !self.accounts.is_free(&register.account, &key, context.time_us) {
            return Err(Refusal::ACCOUNT_EXISTS);
        }
        if self.accounts.len() as u64 >= self.config.accounts_max {
            return Err(Refusal::limit_reached(
                "there are as many accounts as there may be; delete one that isn't needed",
            ));
        }
        self.accounts.add(&register.account, key);
        reply(output, chat_response::Result::Registered(Registered {}));
        Ok(())
    }

    fn logout(&mut self, context: &Context, output: &mut Output) -> Result<(), Refusal> {
        if !self.leave(context.session, context.time_us) {
            return Err(Refusal::NOT_LOGGED_IN);
        }
        reply(output, chat_response::Result::LoggedOut(LoggedOut {}));
        Ok(())
    }

    fn read_next(&mut self, session: SessionId, limit: u32, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let limit = check_limit(limit)?;
        let (messages, more) = self.page(own, own.mailbox.after(0, true, false), limit);
        let (own_id, unread) = (own.identity.id, (own.mailbox.unread_len() - messages.len()) as u64);
        let ids: Vec<u64> = messages.iter().map(|message| message.id).collect();
        reply(output, chat_response::Result::Messages(Messages { messages, unread, more, next_id: 0 }));
        self.mark_in_mailbox(session, own_id, &ids, output);
        Ok(())
    }

    fn mark_read(&mut self, session: SessionId, ids: &[u64], output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?.identity.id;
        check_ids(ids)?;
        let count = self.mark_in_mailbox(session, own, ids, output);
        reply(output, chat_response::Result::Marked(Marked { count }));
        Ok(())
    }

    /// Marks messages in the mailbox of the session's account `own` as read. Returns how many were unread.
    fn mark_in_mailbox(&mut self, session: SessionId, own: AccountId, ids: &[u64], output: &mut Output) -> u32 {
        let mailbox = &mut self.accounts.get_mut(own).expect("who is logged in exists").mailbox;
        let marked: Vec<u64> = ids.iter().copied().filter(|id| mailbox.mark_read(*id)).collect();
        let messages = marked.iter().filter_map(|id| self.messages.get(*id));
        let conversations: BTreeSet<_> = messages.map(|message| message.conversation(own)).collect();
        self.note_changed(session, conversations, output);
        marked.len() as u32
    }

    fn delete_messages(&mut self, session: SessionId, ids: &[u64], output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?.identity.clone();
        check_ids(ids)?;
        let (mut count, mut conversations) = (0, BTreeSet::new());
        for &id in ids {
            let Some(conversation) = self.messages.get(id).map(|message| message.from.id) else { continue };
            if self.discard_received(own.id, id) {
                self.record_for(own.id, Entry::new(ChangeKind::Deleted, conversation, id, &own.name));
                conversations.insert(conversation);
                count += 1;
            }
        }
        self.note_changed(session, conversations, output);
        reply(output, chat_response::Result::Deleted(Deleted { count }));
        Ok(())
    }

    fn delete_account(&mut self, context: &Context, erases: bool, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(context.session)?.identity.id;
        let account = self.remove_account(own).expect("who is logged in exists");
        let mailbox = &account.mailbox;
        let deleted = AccountDeleted { messages: mailbox.len() as u64, unread: mailbox.unread_len() as u64 };
        push(output, account.sessions.iter().copied(), || Event::AccountDeleted(deleted));
        for (id, seat) in &account.seats {
            match seat.peer {
                Some(_) => self.touch_seat(*id, own),
                None => self.remove_member(context, *id, own, output),
            }
        }
        self.cleaner.start(self.messages.next_id, erases.then_some(own));
        self.accounts.reserve(&account, context.time_us);
        reply(output, chat_response::Result::AccountDeleted(deleted));
        Ok(())
    }
}

/// Validates a requested page size, which must be in `1..=MESSAGES_MAX`.
pub(crate) fn check_limit(limit: u32) -> Result<usize, Refusal> {
    match limit as usize {
        limit @ 1..=MESSAGES_MAX => Ok(limit),
        _ => Err(Refusal::invalid("a limit is from 1 to 1000")),
    }
}

fn check_ids(ids: &[u64]) -> Result<(), Refusal> {
    if ids.len() > MESSAGES_MAX {
        return Err(Refusal::invalid("a request names at most 1000 messages; send several"));
    }
    Ok(())
}
