//! `chat export`: saves a whole conversation with its files.
//!
//! The new directory contains `messages.txt` (human-readable), `messages.json` (all fields), and the attachments in
//! `files/`.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use replicator_proto::chat::v1::{ChatErrorCode, ListHistory, Message, Messages, chat_query::Action as Query};
use serde_json::{Value, json};

use super::conversations::find;
use crate::{
    account::{Account, PAGE, Reply, unexpected},
    args::Global,
    failure::is_refused,
    feed::last_message_id,
    files::{safe_name, write},
    output::{conversation_json, count, line, message_json, print, visible},
};

pub(super) async fn export(global: &Global, name: &str, folder: Option<PathBuf>) -> Result<()> {
    let account = Account::open(global).await?;
    let conversation = find(&account, name, false).await?;
    let folder = folder.unwrap_or_else(|| safe_name(&conversation.name).into());
    let shown = visible(&folder.to_string_lossy());
    fs::create_dir(&folder).with_context(|| format!("cannot create the folder {shown}"))?;
    let cannot_write = || format!("cannot write the messages in {shown}");
    let mut lists = Lists::create(&folder, &conversation_json(&conversation)).with_context(cannot_write)?;
    let (mut files, mut deleted_files) = (0, 0);
    // Messages that come meanwhile are left out, so that the export of a busy conversation ends.
    let (mut after_id, before_id) = (0, last_message_id(&account).await? + 1);
    loop {
        let page = page_after(&account, conversation.id, after_id, before_id).await?;
        for message in &page.messages {
            let mut json = message_json(message);
            if let Some(file) = &message.file {
                let saved = save(&account, message.id, &file.name, &folder.join("files")).await?;
                *(if saved.is_some() { &mut files } else { &mut deleted_files }) += 1;
                json["file"]["saved_as"] = saved.into();
            }
            lists.append(message, &json).with_context(cannot_write)?;
        }
        if !page.more {
            break;
        }
        after_id = page.next_id;
    }
    let messages = lists.finish().with_context(cannot_write)?;
    let json = json!({
        "folder": folder.to_string_lossy(), "messages": messages, "files": files, "deleted_files": deleted_files,
    });
    print(global, json, || {
        let deleted = match deleted_files {
            0 => String::new(),
            deleted => format!("; the servers have deleted {} before", count(deleted, "older file")),
        };
        format!("saved {} and {} in {shown}{deleted}", count(messages, "message"), count(files, "file"))
    })
}

/// Fetches a conversation's oldest messages between `after_id` and `before_id`.
async fn page_after(account: &Account, conversation: u64, after_id: u64, before_id: u64) -> Result<Messages> {
    // An `after_id` of 0 would list the newest messages, so message 1 needs a query of its own.
    let (is_first, before_id) = (after_id == 0, if after_id == 0 { 2 } else { before_id });
    let query = ListHistory { conversation, after_id, before_id, page_size: PAGE, ..ListHistory::default() };
    let Reply::Messages(page) = account.query(Query::ListHistory(query)).await? else { return Err(unexpected()) };
    Ok(if is_first { Messages { more: true, next_id: 1, ..page } } else { page })
}

/// The open files `messages.txt` and `messages.json`. They get these names only once they are complete.
struct Lists {
    folder: PathBuf,
    text: BufWriter<File>,
    json: BufWriter<File>,
    count: usize,
}

impl Lists {
    const NAMES: [&str; 2] = ["messages.txt", "messages.json"];

    fn create(folder: &Path, conversation: &Value) -> io::Result<Self> {
        let [text, json] = Self::NAMES.map(|name| File::create(partial(&folder.join(name))).map(BufWriter::new));
        let (text, mut json) = (text?, json?);
        write!(json, r#"{{"conversation":{conversation},"messages":["#)?;
        Ok(Self { folder: folder.to_owned(), text, json, count: 0 })
    }

    fn append(&mut self, message: &Message, json: &Value) -> io::Result<()> {
        writeln!(self.text, "{}", anstream::adapter::strip_str(&line(message)))?;
        self.json.write_all(if self.count == 0 { b"" } else { b"," })?;
        self.count += 1;
        Ok(serde_json::to_writer(&mut self.json, json)?)
    }

    /// Returns the number of messages.
    fn finish(mut self) -> io::Result<usize> {
        self.json.write_all(b"]}")?;
        for (mut file, name) in [self.text, self.json].into_iter().zip(Self::NAMES) {
            file.flush()?;
            let path = self.folder.join(name);
            fs::rename(partial(&path), path)?;
        }
        Ok(self.count)
    }
}

fn partial(path: &Path) -> PathBuf {
    path.with_added_extension("part")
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
