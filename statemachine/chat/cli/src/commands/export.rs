//! `chat export`: saves a whole conversation with its files.
//!
//! The new directory contains `messages.txt` (human-readable), `messages.json` (all fields), and the attachments in
//! `files/`.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use replicator_proto::chat::v1::{ChatErrorCode, ListHistory, Message, chat_query::Action as Query};
use serde_json::json;

use super::conversations::find;
use crate::{
    account::{Account, PAGE, Reply, unexpected},
    args::Global,
    failure::is_refused,
    files::{safe_name, write},
    output::{conversation_json, count, line, message_json, print, visible},
};

pub(super) async fn export(global: &Global, name: &str, folder: Option<PathBuf>) -> Result<()> {
    let account = Account::open(global).await?;
    let conversation = find(&account, name, false).await?;
    let folder = folder.unwrap_or_else(|| safe_name(&conversation.name).into());
    let shown = visible(&folder.to_string_lossy());
    fs::create_dir(&folder).with_context(|| format!("cannot create the folder {shown}"))?;
    let messages = all_messages(&account, conversation.id).await?;
    let (mut list, mut text, mut files, mut deleted_files) = (Vec::with_capacity(messages.len()), String::new(), 0, 0);
    for message in &messages {
        let mut json = message_json(message);
        if let Some(file) = &message.file {
            let saved = save(&account, message.id, &file.name, &folder.join("files")).await?;
            *(if saved.is_some() { &mut files } else { &mut deleted_files }) += 1;
            json["file"]["saved_as"] = saved.into();
        }
        list.push(json);
        text.push_str(&anstream::adapter::strip_str(&line(message)).to_string());
        text.push('\n');
    }
    let json = json!({ "conversation": conversation_json(&conversation), "messages": list });
    for (name, content) in [("messages.txt", text), ("messages.json", json.to_string())] {
        fs::write(folder.join(name), content).with_context(|| format!("cannot write {name} in {shown}"))?;
    }
    let json = json!({
        "folder": folder.to_string_lossy(), "messages": messages.len(), "files": files, "deleted_files": deleted_files,
    });
    print(global, json, || {
        let deleted = match deleted_files {
            0 => String::new(),
            deleted => format!("; the servers have deleted {} before", count(deleted, "older file")),
        };
        format!("saved {} and {} in {shown}{deleted}", count(messages.len(), "message"), count(files, "file"))
    })
}

/// Fetches all messages of a conversation, the oldest first.
async fn all_messages(account: &Account, conversation: u64) -> Result<Vec<Message>> {
    let (mut pages, mut before_id) = (Vec::new(), 0);
    loop {
        let query = ListHistory { conversation, before_id, page_size: PAGE, ..ListHistory::default() };
        let Reply::Messages(page) = account.query(Query::ListHistory(query)).await? else { return Err(unexpected()) };
        before_id = page.next_id;
        pages.push(page.messages);
        if !page.more {
            return Ok(pages.into_iter().rev().flatten().collect());
        }
    }
}

/// Saves a message's attachment in `folder`, and returns the file name used. Returns `None` if the servers have evicted
/// the attachment.
async fn save(account: &Account, message_id: u64, name: &str, folder: &Path) -> Result<Option<String>> {
    match account.read_file(message_id).await {
        Ok(content) => {
            fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
            let path = write(Some(folder), name, &content, false)?;
            Ok(path.file_name().map(|name| name.to_string_lossy().into_owned()))
        }
        Err(error) if is_refused(&error, ChatErrorCode::NoSuchFile) => Ok(None),
        Err(error) => Err(error),
    }
}
