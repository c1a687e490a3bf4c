//! Queries for the user's conversations and their messages.

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, ChatErrorCode, chat_query::Action as Query};

use crate::{
    account::{Account, Reply, unexpected},
    failure::is_refused,
};

/// Lists the conversations that match `list`, most recently active first. May omit those without a message after
/// `after_id`.
pub(crate) async fn conversations(
    account: &Account,
    list: chat::ListConversations,
    after_id: u64,
) -> Result<Vec<chat::Conversation>> {
    let page = async |page_token| match account
        .query(Query::ListConversations(chat::ListConversations { page_token, ..list.clone() }))
        .await
    {
        Ok(Reply::Conversations(page)) => Ok(page),
        Err(error) if is_refused(&error, ChatErrorCode::NoSuchConversation) => Ok(Default::default()),
        Err(error) => Err(error),
        Ok(_) => Err(unexpected()),
    };
    let chat::Conversations { conversations: mut all, mut next_page_token } = page(0).await?;
    // A page token is the id of the last conversation's newest message.
    if next_page_token > after_id {
        while next_page_token > after_id {
            let next = page(next_page_token).await?;
            all.extend(next.conversations);
            next_page_token = next.next_page_token;
        }
        // A new message may have moved a conversation from a later page to the first one meanwhile.
        let mut moved = page(0).await?.conversations;
        moved.retain(|one| all.iter().all(|known| known.id != one.id));
        all.extend(moved);
    }
    Ok(all)
}

/// Returns the query for the last `page_size` messages of the mailbox.
pub(crate) fn last_received(page_size: u32) -> Query {
    Query::ListMessages(chat::ListMessages { unread_only: false, page_size, after_id: 0, last: true })
}

/// Fetches the newest messages that match `query`, up to its page size. Follows continuations, because the module
/// bounds the work of each search query.
pub(crate) async fn history(account: &Account, mut query: chat::ListHistory) -> Result<chat::Messages> {
    let (page_size, mut messages) = (query.page_size as usize, Vec::new());
    loop {
        let mut page = account.messages(Query::ListHistory(query.clone())).await?;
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
    if let Some(message) = found(account.messages(Query::ListMessages(query)).await?) {
        return Ok(Some(message));
    }
    let mut places = conversations(account, Default::default(), id.saturating_sub(1)).await?;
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
