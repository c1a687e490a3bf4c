//! Errors for rejected requests and queries.

use std::{borrow::Cow, fmt};

use replicator_proto::chat::v1::{ChatError, ChatErrorCode, chat_response};
use statemachine::Output;

use crate::encode::reply;

/// An error code for programs, and a message that tells the user what to do. A function that returns a `Refusal` has
/// changed no state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    code: ChatErrorCode,
    message: Cow<'static, str>,
}

impl Refusal {
    pub(crate) const ACCOUNT_EXISTS: Self = Self::new(
        ChatErrorCode::AccountExists,
        "the name is taken, looks like one that is taken, or was deleted within 30 days; choose another one",
    );
    pub(crate) const NO_SUCH_ACCOUNT: Self =
        Self::new(ChatErrorCode::NoSuchAccount, "there is no account of this name; list the accounts to find it");
    pub(crate) const WRONG_PASSWORD: Self =
        Self::new(ChatErrorCode::WrongPassword, "the password is wrong, or there is no account of this name");
    pub(crate) const NOT_LOGGED_IN: Self =
        Self::new(ChatErrorCode::NotLoggedIn, "the session isn't logged in; log in first");
    pub(crate) const ALREADY_LOGGED_IN: Self =
        Self::new(ChatErrorCode::AlreadyLoggedIn, "the session is logged in as another account; log out first");
    pub(crate) const UNKNOWN_ACTION: Self =
        Self::new(ChatErrorCode::UnknownAction, "the active module doesn't support this request");

    pub(crate) const FULL: Self = Self::new(
        ChatErrorCode::LimitReached,
        "the chat is full; take back messages and files that you have sent, or ask the operator for more memory \
         (`replicator limits --memory-pages`) or for a retention (`chat settings retention_days=…`)",
    );
    pub(crate) const FULL_FOR_FILES: Self = Self::new(
        ChatErrorCode::LimitReached,
        "the chat is too full for files; take back files that you have sent, or ask the operator for more memory \
         (`replicator limits --memory-pages`) or for a retention (`chat settings retention_days=…`)",
    );
    pub(crate) const STORED_BYTES_REACHED: Self = Self::new(
        ChatErrorCode::LimitReached,
        "the chat is full; take back messages that you have sent, or ask the operator to raise the setting \
         max_stored_bytes, or to set retention_days",
    );
    pub(crate) const FILE_BYTES_REACHED: Self = Self::new(
        ChatErrorCode::LimitReached,
        "the chat is too full for files; take back files that you have sent, or ask the operator to raise the setting \
         max_file_bytes, or to set retention_days",
    );
    pub(crate) const MAILBOX_FULL: Self = Self::new(
        ChatErrorCode::MailboxFull,
        "the recipient's mailbox is full of unread messages; try again when they have read some",
    );
    pub(crate) const NO_SUCH_CONVERSATION: Self = Self::new(
        ChatErrorCode::NoSuchConversation,
        "there is no such conversation, or this account isn't in it; list the conversations to find it",
    );
    pub(crate) const NOT_ADMIN: Self =
        Self::new(ChatErrorCode::NotAdmin, "only admins of the group can do this; its list of members names them");
    pub(crate) const NO_SUCH_MESSAGE: Self =
        Self::new(ChatErrorCode::NoSuchMessage, "there is no such message here; list the messages to find its number");
    pub(crate) const NOT_YOURS: Self =
        Self::new(ChatErrorCode::NoSuchMessage, "only who has written a message can take it back");
    pub(crate) const NO_SUCH_FILE: Self =
        Self::new(ChatErrorCode::NoSuchFile, "the message has no file, or the server doesn't have its content");
    pub(crate) const NO_SUCH_DEVICE: Self = Self::new(
        ChatErrorCode::WrongPassword,
        "the device's login has ended, or was unused for 30 days; log in with the password",
    );
    pub(crate) const NO_SUCH_LOGIN: Self =
        Self::new(ChatErrorCode::NoSuchLogin, "this account has no login with this id; list its logins to find it");

    pub(crate) const INVITATION_NEEDED: Self = Self::new(
        ChatErrorCode::InvitationNeeded,
        "a new account needs an invitation; ask the operator of this chat for a code",
    );
    pub(crate) const NO_SUCH_INVITATION: Self = Self::new(
        ChatErrorCode::InvitationNeeded,
        "the invitation's code is wrong, used up or expired; ask the operator of this chat for another one",
    );
    pub(crate) const BLOCKED: Self =
        Self::new(ChatErrorCode::Blocked, "this account is blocked; ask the operator of this chat");

    const fn new(code: ChatErrorCode, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message) }
    }

    pub(crate) fn invalid(message: impl Into<Cow<'static, str>>) -> Self {
        Self { code: ChatErrorCode::Invalid, message: message.into() }
    }

    pub(crate) fn no_such_account(name: &str) -> Self {
        let message = format!("there is no account {name:?}; list the accounts to find it").into();
        Self { code: ChatErrorCode::NoSuchAccount, message }
    }

    pub(crate) fn no_such_member(name: &str) -> Self {
        let message = format!("the group has no other member {name:?}; list its members to find them").into();
        Self { code: ChatErrorCode::NoSuchAccount, message }
    }

    pub(crate) fn limit_reached(message: &'static str) -> Self {
        Self::new(ChatErrorCode::LimitReached, message)
    }

    pub(crate) fn no_such_message(message: &'static str) -> Self {
        Self::new(ChatErrorCode::NoSuchMessage, message)
    }

    pub(crate) fn reply(self, output: &mut Output) {
        let error = ChatError { code: self.code.into(), message: self.message.into_owned() };
        reply(output, chat_response::Result::Error(error));
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
