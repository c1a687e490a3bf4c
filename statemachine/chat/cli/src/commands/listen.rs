//! `chat listen`: shows the unread messages, and then each change as it happens.
//!
//! Each message is printed, and then marked as read. If the process is killed in between, the next `listen` prints the
//! message again. The login is locked only while marking, so that other commands for the account can run meanwhile.

use std::time::Duration;

use anyhow::{Result, bail};
use replicator_client::Lineage;
use replicator_proto::chat::v1::{self as chat, ChangeKind, chat_push::Event};
use tokio::time::{Instant, timeout_at};

use crate::{
    account::Account,
    args::Global,
    conversation::Conversation,
    failure::{message, usage},
    feed::{Backlog, Feed, Update, unread_after},
    output::{self, note, print, visible},
};

/// How long `listen` runs without --timeout: a century.
const NO_TIMEOUT: Duration = Duration::from_secs(3_000_000_000);

pub(super) async fn listen(global: &Global, count: Option<u64>, limit: Option<Duration>) -> Result<()> {
    if global.vote {
        return Err(usage("messages that come are the same wherever they come from; leave out --vote"));
    }
    let mut account = Account::open(global).await?;
    account.unlock();
    let _alive = account.session.keep_alive_in_background();
    let mut feed = Feed::start(&account, None, unread_after(0, account.login.cursor()), Backlog::Deliver);
    let (name, stop) = (visible(&account.name), Instant::now() + limit.unwrap_or(NO_TIMEOUT));
    let (lineage, mut shown, mut has_begun) = (account.session.lineage(), 0, false);
    while count != Some(shown)
        && Instant::now() < stop
        && let Ok(Some(update)) = timeout_at(stop, feed.updates.recv()).await
    {
        match update {
            Update::Changes { page, .. } => {
                if !std::mem::replace(&mut has_begun, true) {
                    note(global.output, &format!("listening as {name}; Ctrl-C ends"));
                }
                shown += show(&mut account, lineage, &page, count.map(|count| count - shown)).await?;
            }
            Update::Notice(Event::AccountDeleted(_)) => {
                // The command that deleted the account may have deleted the login too, so the login is locked without
                // loading it.
                let _lock = account.store.lock(&account.name).await?;
                account.store.forget(&account.name)?;
                note(global.output, &format!("the account {name} was deleted"));
                break;
            }
            Update::Lost(why) => note(global.output, &format!("no server can be reached ({why}); trying again")),
            Update::Ended(error) => return Err(error),
            Update::Notice(_) | Update::Messages(..) => {}
        }
    }
    match count {
        Some(count) if shown < count => bail!("{shown} of {count} messages came in time"),
        _ => Ok(()),
    }
}

/// Prints the changes of `page`, up to `limit` new messages. Marks these as read, and returns their number.
async fn show(account: &mut Account, lineage: Lineage, page: &chat::Changes, limit: Option<u64>) -> Result<u64> {
    let format = account.global.output;
    if page.has_gap && account.login.cursor().is_some() {
        note(format, "some edits, reactions and deletions may be missing; no message is");
    }
    let (mut shown, mut cursor) = (Vec::new(), page.next);
    for change in &page.changes {
        let conversation = Conversation::among(&page.conversations, change.conversation, &change.account);
        let Some((event, mut json, text)) = output::change(change, &conversation, &account.name) else { continue };
        if change.kind() == ChangeKind::New {
            shown.push((change.conversation, change.message_id));
        } else {
            json["event"] = event.into(); // Scripts can recognize a new message by the lack of this field.
        }
        print(&account.global, json, || text)?;
        if limit == Some(shown.len() as u64) {
            cursor = change.cursor;
            break;
        }
    }
    let (count, cursor) = (shown.len() as u64, cursor.and_then(|cursor| account.cursor(cursor)));
    if !page.changes.is_empty() || page.has_gap || !account.login.unmarked.is_empty() {
        match account.mark(lineage, shown, cursor).await {
            Err(error) if count > 0 => {
                note(format, &format!("a message shown isn't marked read yet: {}", message(&error)))
            }
            _ => {} // If the login has ended, the feed says so.
        }
        account.unlock();
    }
    Ok(count)
}
