//! `chat listen`: shows the unread messages, and then each change as it happens.
//!
//! Each message is printed, and then its read mark is saved with the login. If the process is killed in between, the next
//! `listen` prints the message again. The marks are sent in batches, and at the end. The login is locked only while
//! marking, so that other commands for the account can run meanwhile.

use std::time::Duration;

use anyhow::{Result, bail};
use replicator_client::{Cursor, Lineage};
use replicator_proto::chat::v1::{self as chat, ChangeKind, chat_push::Event};
use tokio::time::{Instant, sleep_until};

use crate::{
    account::{Account, MARK_INTERVAL, Urgency},
    args::Global,
    conversation::Conversation,
    failure::{last_attempt_message, needs_login, usage},
    feed::{Feed, Reader, Request, Update, unread_after},
    interrupt::Interrupt,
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
    let feed = Feed::start(&account, None, unread_after(0, account.login.cursor()), Reader::Lines);
    let mut interrupt = Interrupt::catch()?;
    let mut listener =
        Listener { lineage: account.session.lineage(), account, feed, count, shown: 0, has_mark_failed: false };
    let followed = listener.follow(Instant::now() + limit.unwrap_or(NO_TIMEOUT), &mut interrupt).await;
    if !listener.account.login.unmarked.is_empty() {
        listener.mark(Vec::new(), None, Urgency::Now).await;
    }
    interrupt.obey();
    followed?;
    match count {
        Some(count) if listener.shown < count => bail!("{} of {count} messages came in time", listener.shown),
        _ => Ok(()),
    }
}

struct Listener {
    account: Account,
    /// The lineage to which the feed's ids belong.
    lineage: Lineage,
    feed: Feed,
    /// The number of new messages after which `listen` ends.
    count: Option<u64>,
    /// The number of new messages that were printed.
    shown: u64,
    /// Whether the user was told that the last marks have failed.
    has_mark_failed: bool,
}

impl Listener {
    /// Shows the feed's updates until `count` is reached, `stop` has come, or the account is deleted.
    async fn follow(&mut self, stop: Instant, interrupt: &mut Interrupt) -> Result<()> {
        let (name, format, mut has_begun) = (visible(&self.account.name), self.account.global.output, false);
        while self.count != Some(self.shown) && Instant::now() < stop {
            let marks_due = self.account.marks_due;
            let update = tokio::select! {
                biased;
                () = interrupt.wait() => break,
                () = sleep_until(marks_due.unwrap_or(stop)), if marks_due.is_some() => {
                    self.mark(Vec::new(), None, Urgency::Now).await;
                    continue;
                }
                update = self.feed.updates.recv() => update,
                () = sleep_until(stop) => break,
            };
            match update {
                Some(Update::Changes { page, .. }) => {
                    if !std::mem::replace(&mut has_begun, true) {
                        note(format, &format!("listening as {name}; Ctrl-C ends"));
                    }
                    self.show(&page).await?;
                }
                Some(Update::Notice(Event::AccountDeleted(_))) => {
                    // The command that deleted the account may have deleted the login too, so the login is locked without
                    // loading it.
                    let _lock = self.account.store.lock(&self.account.name).await?;
                    self.account.store.forget(&self.account.name)?;
                    self.account.login.unmarked.clear();
                    note(format, &format!("the account {name} was deleted"));
                    break;
                }
                Some(Update::Lost(why)) => note(format, &format!("no server can be reached ({why}); trying again")),
                Some(Update::Ended(error)) => return Err(error),
                Some(Update::Notice(_) | Update::Messages(..)) => {}
                None => break,
            }
        }
        Ok(())
    }

    /// Prints the changes of `page`, as far as `count` allows, and marks the new messages as read.
    async fn show(&mut self, page: &chat::Changes) -> Result<()> {
        let account = &self.account;
        if page.has_gap && account.login.cursor().is_some() {
            note(account.global.output, "some edits, reactions and deletions may be missing; no message is");
        }
        let (mut shown, mut cursor) = (Vec::new(), page.next);
        for change in &page.changes {
            let conversation = Conversation::among(&page.conversations, change.conversation, &change.account);
            let Some((event, mut json, text)) = output::change(change, &conversation, &account.name) else { continue };
            if change.kind() == ChangeKind::New {
                shown.push((change.conversation, change.message_id));
                self.shown += 1;
            } else {
                json["event"] = event.into(); // Scripts can recognize a new message by the lack of this field.
            }
            print(&account.global, json, || text)?;
            if self.count == Some(self.shown) {
                cursor = change.cursor;
                break;
            }
        }
        if !page.changes.is_empty() || page.has_gap || !account.login.unmarked.is_empty() {
            let cursor = cursor.and_then(|cursor| account.cursor(cursor));
            self.mark(shown, cursor, Urgency::Soon).await;
        }
        Ok(())
    }

    /// Marks the messages `shown` as read, and saves the feed's `cursor`. A failure is retried.
    async fn mark(&mut self, shown: Vec<(u64, u64)>, cursor: Option<Cursor>, urgency: Urgency) {
        let account = &mut self.account;
        account.marks_due = None;
        let marked = async {
            account.lock().await?;
            let first = account.session.next_sequence();
            account.mark(self.lineage, shown, cursor, urgency).await?;
            anyhow::Ok(first..account.session.next_sequence())
        };
        match marked.await {
            Ok(used) => {
                self.feed.request(Request::Marked(used));
                self.has_mark_failed &= account.marks_due.is_some();
            }
            Err(error) if needs_login(&error) => {} // The feed says so.
            Err(error) => {
                account.marks_due = Some(Instant::now() + MARK_INTERVAL);
                if !std::mem::replace(&mut self.has_mark_failed, true) {
                    let why = last_attempt_message(&error);
                    note(account.global.output, &format!("a message shown isn't marked read yet: {why}"));
                }
            }
        }
        account.unlock();
    }
}
