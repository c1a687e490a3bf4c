//! Queries for the user's conversations, their history and their unread messages.

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, ChatErrorCode, chat_query::Action as Query};

use crate::{
    account::{Account, Reply, unexpected},
    failure::is_refused,
};

/// The chat module counts a conversation's unread messages only up to this number.
const UNREAD_MAX: u32 = 100;

/// Lists all conversations, most recently active first. Returns `None` if the chat module is older than version 3,
/// which introduced conversations.
pub(crate) async fn conversations(account: &Account) -> Result<Option<Vec<chat::Conversation>>> {
    let (mut all, mut page_token) = (Vec::new(), 0);
    loop {
        let query = chat::ListConversations { page_token, ..Default::default() };
        match account.query(Query::ListConversations(query)).await {
            Ok(Reply::Conversations(page)) => {
                all.extend(page.conversations);
                page_token = page.next_page_token;
            }
            Err(error) if is_refused(&error, ChatErrorCode::UnknownAction) => return Ok(None),
            Err(error) => return Err(error),
            Ok(_) => return Err(unexpected()),
        }
        if page_token == 0 {
            return Ok(Some(all));
        }
    }
}

/// Fetches the newest messages that match `query`, up to its page size. Follows continuations, because the module
/// bounds the work of each search query.
pub(crate) async fn history(account: &Account, mut query: chat::ListHistory) -> Result<chat::Messages> {
    let (page_size, mut messages) = (query.page_size as usize, Vec::new());
    loop {
        let Reply::Messages(mut page) = account.query(Query::ListHistory(query.clone())).await? else {
            return Err(unexpected());
        };
        page.messages.append(&mut messages);
        if !page.more || page.messages.len() >= page_size {
            page.messages.drain(..page.messages.len().saturating_sub(page_size));
            return Ok(page);
        }
        (query.before_id, messages) = (page.next_id, page.messages);
    }
}

/// Finds a message by id. Tries the mailbox first, which holds received direct messages, and then each conversation.
pub(crate) async fn message(account: &Account, id: u64) -> Result<Option<chat::Message>> {
    let found = |page: chat::Messages| page.messages.into_iter().find(|message| message.id == id);
    let query = chat::ListMessages { page_size: 1, after_id: id.saturating_sub(1), ..Default::default() };
    let Reply::Messages(page) = account.query(Query::ListMessages(query)).await? else { return Err(unexpected()) };
    if let Some(message) = found(page) {
        return Ok(Some(message));
    }
    let mut places = conversations(account).await?.unwrap_or_default();
    places.retain(|place| place.last.as_ref().is_some_and(|last| last.id >= id));
    for place in places {
        let before_id = id.saturating_add(1);
        let query = chat::ListHistory { conversation: place.id, before_id, page_size: 1, ..Default::default() };
        if let Some(message) = found(history(account, query).await?) {
            return Ok(Some(message));
        }
    }
    Ok(None)
}

/// Returns the oldest `limit` unread messages, and how many more are unread.
pub(crate) async fn unread(
    account: &Account,
    conversations: &[chat::Conversation],
    limit: u32,
) -> Result<chat::Messages> {
    let (mut messages, mut unread) = (Vec::new(), 0);
    for conversation in conversations.iter().filter(|conversation| conversation.unread > 0) {
        unread += u64::from(conversation.unread);
        // Fetch the messages after `read_up_to`. But `after_id = 0` means "the newest messages", which are exactly the
        // unread messages only if the unread count isn't capped. If it is capped, use `after_id = 1`, which skips
        // message 1.
        let (page_size, after_id) = match conversation.read_up_to {
            0 if conversation.unread < UNREAD_MAX => (conversation.unread, 0),
            read_up_to => (limit, read_up_to.max(1)),
        };
        let query = chat::ListHistory { conversation: conversation.id, after_id, page_size, ..Default::default() };
        let Reply::Messages(page) = account.query(Query::ListHistory(query)).await? else { return Err(unexpected()) };
        messages.extend(page.messages.into_iter().filter(|message| message.from != account.name));
    }
    messages.sort_by_key(|message| message.id);
    messages.truncate(limit as usize);
    Ok(chat::Messages { unread: unread.saturating_sub(messages.len() as u64), messages, ..Default::default() })
}
