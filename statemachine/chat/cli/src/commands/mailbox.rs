//! Lists accounts, and reads the user's mailbox.

use std::path::Path;

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, chat_query, chat_request};
use serde_json::{Value, json};

use crate::{
    account::{self, Account, PAGE, Reply, unexpected},
    args::Global,
    output::{self, print},
    state::Store,
};

pub(super) async fn list(global: &Global, pattern: Option<String>) -> Result<()> {
    let client = account::client_of_last(global, &Store::open(global.state_dir.as_deref())?)?;
    let names = account::list(global, &client, None, &pattern.unwrap_or_default(), "NAME").await?;
    print(global, json!({ "accounts": names }), || output::accounts(&names))
}

pub(super) async fn read(global: &Global, count: u32) -> Result<()> {
    let mut account = Account::open(global).await?;
    let action = chat_request::Action::ReadNext(chat::ReadNext { limit: count });
    let (Reply::Messages(read), _) = account.execute_unsaved(action).await? else { return Err(unexpected()) };
    // Print before saving the session. The messages are already marked as read, so if this process is killed now, a
    // rerun must reuse the sequence number to get them again.
    show(global, &read.messages, read.unread)?;
    if let Some(last) = read.messages.last() {
        account.login.shown(0, last.id, None); // `read` returns the oldest unread messages.
    }
    account.login.unresolved = false;
    account.save(false)
}

pub(super) async fn messages(global: &Global, unread: bool, after: u64, last: Option<u32>) -> Result<()> {
    let account = Account::open(global).await?;
    let (mut all, mut after_id) = (Vec::new(), after);
    let left = loop {
        let (page_size, last) = (last.unwrap_or(PAGE), last.is_some());
        let action = chat::ListMessages { unread_only: unread, page_size, after_id, last };
        let Reply::Messages(page) = account.query(chat_query::Action::ListMessages(action)).await? else {
            return Err(unexpected());
        };
        all.extend(page.messages);
        match all.last() {
            Some(message) if page.more && !last => after_id = message.id,
            _ => break page.unread,
        }
    };
    let shown = all.iter().filter(|message| message.unread).count() as u64;
    show(global, &all, left.saturating_sub(shown))
}

pub(super) fn show(global: &Global, messages: &[chat::Message], unread: u64) -> Result<()> {
    let list: Vec<Value> = messages.iter().map(output::message_json).collect();
    print(global, json!({ "messages": list, "unread": unread }), || output::messages(messages, unread))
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
