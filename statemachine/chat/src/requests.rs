//! Executes requests. Each handler validates everything before it changes the state and replies.

use prost::Message;
use replicator_proto::chat::v1::{
    AccountDeleted, ChatRequest, LoggedOut, Register, Registered, chat_push::Event, chat_request::Action, chat_response,
};
use statemachine::{Context, Output};

use crate::{
    Chat,
    capacity::ITEM_BYTES,
    credentials::PublicKey,
    encode::{push, reply},
    mentions::EVERYONE_NAME,
    names::{check_name, check_visible},
    refusal::Refusal,
};

/// Maximum number of messages, conversations or names in one request or response.
pub(crate) const ITEMS_MAX: usize = 1_000;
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
            Action::ReadMany(read) => self.read_many(session, read, output),
            Action::CreateGroup(new) => self.create_group(context, &new, output),
            Action::Invite(invite) => self.invite(context, &invite, output),
            Action::LeaveGroup(leave) => self.leave_group(context, &leave, output),
            Action::RenameGroup(rename) => self.rename_group(context, &rename, output),
            Action::Upload(upload) => self.upload(session, &upload, output),
            Action::ChangePassword(change) => self.change_password(context, &change, output),
            Action::SetRecoveryKey(set) => self.set_recovery_key(session, &set, output),
            Action::AddDevice(add) => self.add_device(context, &add, output),
            Action::DeviceLogin(login) => self.device_login(context, &login, output),
            Action::EndLogin(end) => self.end_login(context, &end, output),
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
        self.check_memory(ITEM_BYTES)?;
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

    fn delete_account(&mut self, context: &Context, erases: bool, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(context.session)?.identity.id;
        let account = self.remove_account(own).expect("who is logged in exists");
        let mailbox = &account.mailbox;
        let deleted = AccountDeleted { messages: mailbox.received.len() as u64, unread: mailbox.unread.len() as u64 };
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

/// Validates a requested page size, which must be in `1..=ITEMS_MAX`.
pub(crate) fn check_limit(limit: u32) -> Result<usize, Refusal> {
    match limit as usize {
        limit @ 1..=ITEMS_MAX => Ok(limit),
        _ => Err(Refusal::invalid("a limit is from 1 to 1000")),
    }
}

/// Validates the number of messages or conversations that a request names.
pub(crate) fn check_count(count: usize) -> Result<(), Refusal> {
    if count > ITEMS_MAX {
        return Err(Refusal::invalid("a request names at most 1000 messages or conversations; send several"));
    }
    Ok(())
}
