//! Dispatches queries to their handlers. Also implements the listing of accounts and messages.

use prost::{Message as _, encoding::message::encoded_len};
use replicator_proto::chat::v1::{
    Accounts, ChatQuery, ListAccounts, ListMessages, LoggedIn, Message, Messages, chat_query::Action, chat_response,
};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat, accounts::Account, config::QUERY_BYTES_MAX, encode::reply, refusal::Refusal, requests::check_limit,
    wildcard::Pattern,
};

const PAGE_SIZE_DEFAULT: u32 = 100;
const PAGE_TOKEN_BYTES_MAX: usize = 64;

impl Chat {
    /// Decodes and executes a query.
    ///
    /// # Errors
    /// The reason why the query was rejected.
    pub(crate) fn answer(&self, context: &Context, query: &[u8], output: &mut Output) -> Result<(), Refusal> {
        if query.len() > QUERY_BYTES_MAX {
            return Err(Refusal::invalid("the query is longer than any that this server takes"));
        }
        let query =
            ChatQuery::decode(query).map_err(|error| Refusal::invalid(format!("not a chat.v1.ChatQuery: {error}")))?;
        let session = context.session;
        match query.action.ok_or(Refusal::UNKNOWN_ACTION)? {
            Action::ListAccounts(list) => self.list_accounts(&list, output),
            Action::ListMessages(list) => self.list_messages(session, &list, output),
            Action::WhoAmI(_) => self.who_am_i(session, output),
            Action::Typing(typing) => self.typing(session, &typing, output),
            Action::Announce(announce) => self.announce(session, &announce, output),
            Action::ListConversations(list) => self.list_conversations(session, &list, output),
            Action::ListHistory(list) => self.list_history(session, &list, output),
            Action::ListMembers(list) => self.list_members(session, &list, output),
            Action::GetAccount(_) => self.get_account(session, output),
            Action::ReadFile(read) => self.read_file(session, &read, output),
            Action::TypingIn(typing) => self.typing_in(session, &typing, output),
            Action::ListChanges(list) => self.list_changes(context, &list, output),
            Action::ListSettings(_) => self.list_settings(context, output),
            Action::ListBlocked(_) => self.list_blocked(context, output),
            Action::ListExpiringFiles(list) => self.list_expiring_files(session, &list, output),
        }
    }

    fn list_accounts(&self, list: &ListAccounts, output: &mut Output) -> Result<(), Refusal> {
        let limit = page_limit(list.page_size)?;
        if list.page_token.len() > PAGE_TOKEN_BYTES_MAX {
            return Err(Refusal::invalid("the page token isn't one of this server's"));
        }
        let pattern = list.pattern.to_lowercase();
        let (accounts, next_page_token) = self.accounts.list(&Pattern::new(&pattern)?, &list.page_token, limit);
        reply(output, chat_response::Result::Accounts(Accounts { accounts, next_page_token, admins: Vec::new() }));
        Ok(())
    }

    fn list_messages(&self, session: SessionId, list: &ListMessages, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let limit = page_limit(list.page_size)?;
        let unread = own.mailbox.unread_len() as u64;
        let ids = own.mailbox.after(list.after_id, list.unread_only, list.last);
        let (mut messages, more) = self.page(own, ids, limit);
        if list.last {
            messages.reverse();
        }
        reply(output, chat_response::Result::Messages(Messages { messages, unread, more, next_id: 0 }));
        Ok(())
    }

    fn who_am_i(&self, session: SessionId, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let (account, unread) = (own.identity.name.to_string(), own.mailbox.unread_len() as u64);
        let unread_in_groups = Some(self.unread_in_groups(own));
        reply(output, chat_response::Result::LoggedIn(LoggedIn { account, unread, unread_in_groups }));
        Ok(())
    }

    /// Builds a page from `ids`, which yields `(message id, is_unread)`, and returns whether more messages follow. A
    /// page ends after `limit` messages or `max_answer_bytes`, but the first message is included whatever its size.
    pub(crate) fn page(
        &self,
        own: &Account,
        ids: impl Iterator<Item = (u64, bool)>,
        limit: usize,
    ) -> (Vec<Message>, bool) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (id, unread) in ids {
            let message = self.messages.get(id).expect("a mailbox's messages exist");
            let view = self.view(own.identity.id, id, message, unread);
            bytes += encoded_len(1, &view) as u64;
            if page.len() == limit || (!page.is_empty() && bytes > self.config.answer_bytes_max) {
                return (page, true);
            }
            page.push(view);
        }
        (page, false)
    }
}

/// Validates a requested page size. 0 selects `PAGE_SIZE_DEFAULT`.
pub(crate) fn page_limit(page_size: u32) -> Result<usize, Refusal> {
    check_limit(if page_size == 0 { PAGE_SIZE_DEFAULT } else { page_size })
}
