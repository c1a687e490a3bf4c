//! Lists accounts, and reads the user's mailbox.

use std::path::Path;

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, chat_query, chat_request};
use serde_json::json;

use crate::{
    account::{self, Account, PAGE, Reply, Urgency, unexpected},
    args::Global,
    feed,
    output::{self, print},
};

pub(super) async fn list(global: &Global, pattern: Option<String>) -> Result<()> {
    let Account { session, name, .. } = &Account::open(global).await?;
    let names = account::list(global, session.client(), Some(session), &pattern.unwrap_or_default(), name).await?;
    print(global, json!({ "accounts": names }), || output::accounts(&names))
}

pub(super) async fn read(global: &Global, count: u32) -> Result<()> {
    let mut account = Account::open(global).await?;
    let (messages, conversations) = feed::unread_messages(&account, 0, count as usize).await?;
    let left = account.unread().await?.saturating_sub((messages.len() + account.login.unmarked.len()) as u64);
    show(global, &messages, &conversations, left)?;
    // Like any other command, `read` may take the sequence number of an interrupted one.
    account.login.unresolved = false;
    let shown = messages.iter().map(|message| (message.conversation, message.id)).collect();
    account.mark(account.session.lineage(), shown, None, Urgency::Now).await
}

pub(super) async fn mark_read(global: &Global) -> Result<()> {
    let count = Account::open(global).await?.mark_all().await?;
    print(global, json!({ "marked": count }), || output::marked(count))
}

pub(super) async fn messages(global: &Global, unread_only: bool, after: u64, last: Option<u32>) -> Result<()> {
    let account = Account::open(global).await?;
    let (mut all, mut conversations, mut after_id) = (Vec::new(), Vec::new(), after);
    if unread_only {
        (all, conversations) = feed::unread_messages(&account, after, usize::MAX).await?;
        all.drain(..last.map_or(0, |last| all.len().saturating_sub(last as usize)));
    } else {
        loop {
            let list =
                chat::ListMessages { unread_only, page_size: last.unwrap_or(PAGE), after_id, last: last.is_some() };
            let page = account.messages(chat_query::Action::ListMessages(list)).await?;
            all.extend(page.messages);
            match all.last() {
                Some(message) if page.more && last.is_none() => after_id = message.id,
                _ => break,
            }
        }
    }
    let shown = all.iter().filter(|message| message.unread).count() as u64;
    show(global, &all, &conversations, account.unread().await?.saturating_sub(shown))
}

pub(super) fn show(
    global: &Global,
    messages: &[chat::Message],
    conversations: &[chat::Conversation],
    unread: u64,
) -> Result<()> {
    let (json, text) = output::listing(messages, conversations, unread);
    print(global, json, || text)
}

/// Saves the file of a message.
pub(super) async fn save(global: &Global, message_id: u64, path: Option<&Path>, overwrite: bool) -> Result<()> {
    let path = Account::open(global).await?.save_file(message_id, path, overwrite).await?;
    print(global, output::saved_json(message_id, &path), || output::saved(message_id, &path))
}

pub(super) async fn delete_messages(global: &Global, ids: Vec<u64>) -> Result<()> {
    let mut account = Account::open(global).await?;
    let mut deleted = 0;
    for message_ids in ids.chunks(PAGE as usize).map(<[u64]>::to_vec) {
        let action = chat_request::Action::DeleteMessages(chat::DeleteMessages { message_ids });
        let (Reply::Deleted(done), _) = account.execute(action).await? else { return Err(unexpected()) };
        deleted += u64::from(done.count);
    }
    print(global, json!({ "deleted": deleted }), || format!("deleted {deleted} of {}", ids.len()))
}
