//! Dispatches queries to their handlers. Also implements the listing of accounts.

use prost::Message as _;
use replicator_proto::chat::v1::{Accounts, ChatQuery, ListAccounts, LoggedIn, chat_query::Action, chat_response};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat, config::QUERY_BYTES_MAX, encode::reply, refusal::Refusal, requests::check_limit, settings::check_operator,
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
            Action::ListAccounts(list) => self.list_accounts(context, &list, output),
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
        }
    }

    fn list_accounts(&self, context: &Context, list: &ListAccounts, output: &mut Output) -> Result<(), Refusal> {
        // Before a login, a client looks up the exact spelling of the typed name, from which it derives the key.
        let is_one_name = !list.pattern.is_empty() && !list.pattern.contains(['*', '?']);
        if !is_one_name && check_operator(context).is_err() {
            self.own(context.session)?;
        }
        let limit = page_limit(list.page_size)?;
        if list.page_token.len() > PAGE_TOKEN_BYTES_MAX {
            return Err(Refusal::invalid("the page token isn't one of this server's"));
        }
        let pattern = list.pattern.to_lowercase();
        let (accounts, next_page_token) = self.accounts.list(&Pattern::new(&pattern)?, &list.page_token, limit);
        reply(output, chat_response::Result::Accounts(Accounts { accounts, next_page_token, admins: Vec::new() }));
        Ok(())
    }

    fn who_am_i(&self, session: SessionId, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let (account, unread) = (own.identity.name.to_string(), own.mailbox.unread.len() as u64);
        let unread_in_groups = Some(self.unread_in_groups(own));
        reply(output, chat_response::Result::LoggedIn(LoggedIn { account, unread, unread_in_groups }));
        Ok(())
    }
}

/// Validates a requested page size. 0 selects `PAGE_SIZE_DEFAULT`.
pub(crate) fn page_limit(page_size: u32) -> Result<usize, Refusal> {
    check_limit(if page_size == 0 { PAGE_SIZE_DEFAULT } else { page_size })
}
