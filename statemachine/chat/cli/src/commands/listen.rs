//! `chat listen`: shows each message once, as it arrives.
//!
//! Each message is printed, then marked as read, and then the subscription cursor is saved. If the process is killed in
//! between, the next `listen` prints the message again. The login is locked only while marking, so that other commands
//! for the account can run meanwhile.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, bail};
use prost::Message as _;
use replicator_client::{Error, Push, Subscription};
use replicator_proto::chat::v1::{ChatPush, chat_push::Event};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::{
    account::Account,
    args::Global,
    failure::{Refused, explain, message, not_logged_in, usage},
    inbox,
    output::{edited, line, message_json, note, print, reaction, reaction_json, visible},
};

/// Maximum number of printed messages that are marked as read in one batch.
const BATCH: usize = 100;
/// How long `listen` runs without --timeout: a century.
const NO_TIMEOUT: Duration = Duration::from_secs(3_000_000_000);

pub(super) async fn listen(global: &Global, count: Option<u64>, limit: Option<Duration>) -> Result<()> {
    if global.vote {
        return Err(usage("messages that come are the same wherever they come from; leave out --vote"));
    }
    let mut account = Account::open(global).await?;
    let topics = topics(&account).await?;
    account.unlock();
    let _alive = account.session.keep_alive_in_background();
    let stop = Instant::now() + limit.unwrap_or(NO_TIMEOUT);
    let mut listener = Listener { global, account, topics, has_changed: false, count, shown: 0, stop };
    listener.run().await?;
    match count {
        Some(count) if listener.shown < count => bail!("{} of {count} messages came in time", listener.shown),
        _ => Ok(()),
    }
}

/// The topics to which the events of the user's groups are pushed.
async fn topics(account: &Account) -> Result<BTreeSet<String>> {
    let listed = inbox::conversations(account).await?.unwrap_or_default();
    Ok(listed.into_iter().map(|one| one.topic).filter(|topic| !topic.is_empty()).collect())
}

/// Adds the field `event` with the event's type to the JSON of an edit or a reaction. New messages have no such field.
fn with_event_type(kind: &str, mut json: Value) -> Value {
    json["event"] = kind.into();
    json
}

struct Listener<'a> {
    global: &'a Global,
    account: Account,
    topics: BTreeSet<String>,
    /// Whether the user's conversations have changed, so that `topics` must be refreshed.
    has_changed: bool,
    /// Stop after this number of messages.
    count: Option<u64>,
    shown: u64,
    /// When to stop waiting.
    stop: Instant,
}

impl Listener<'_> {
    fn subscribe(&self) -> Subscription {
        let session = &self.account.session;
        session.client().subscribe(Some(session), self.topics.iter().cloned(), self.account.login.cursor())
    }

    fn note(&self, text: &str) {
        note(self.global.output, text);
    }

    async fn run(&mut self) -> Result<()> {
        let mut events = self.subscribe();
        let mut told = false;
        // Ids of the printed messages to mark as read. `Some` as soon as any event is handled, so that the cursor is
        // saved.
        let mut unmarked: Option<Vec<u64>> = None;
        loop {
            // Drain the events that have already arrived, and then mark their messages as read in one batch.
            let until = if unmarked.is_some() { Instant::now() } else { self.stop };
            let next = timeout_at(until, self.wait(&mut events, &mut told)).await;
            if let Ok(Ok(push)) = &next {
                let ids = unmarked.get_or_insert_default();
                if self.show(push, ids)? {
                    // The command that deleted the account may have deleted the login too, so the login is locked
                    // without loading it.
                    let _lock = self.account.store.lock(&self.account.name).await?;
                    self.account.store.forget(&self.account.name)?;
                    self.note(&format!("the account {} was deleted", visible(&self.account.name)));
                    return Ok(());
                }
                if ids.len() < BATCH && self.count != Some(self.shown) {
                    continue;
                }
            }
            if let Some(ids) = unmarked.take() {
                self.mark(ids, events.cursor()).await?;
                if std::mem::take(&mut self.has_changed) {
                    let topics = topics(&self.account).await?;
                    if topics != self.topics {
                        self.topics = topics;
                        events = self.subscribe();
                    }
                }
            }
            match next {
                _ if self.count == Some(self.shown) => return Ok(()),
                Err(_) if until == self.stop => return Ok(()),
                Err(_) | Ok(Ok(_)) => {}
                Ok(Err(Error::CursorExpired { .. })) => {
                    self.note(
                        "some messages came too long ago to be pushed again; `chat read` shows those that are unread",
                    );
                    self.account.login.set_cursor(None);
                    events = self.subscribe();
                }
                Ok(Err(Error::Unavailable { cause, .. })) => {
                    self.note(&format!("no server can be reached ({}); trying again", cause.message()));
                }
                Ok(Err(error)) => return Err(explain(error, &self.account.name)),
            }
        }
    }

    /// Waits for the next event. On the first call, waits until the subscription is established, and tells the user.
    async fn wait(&self, events: &mut Subscription, told: &mut bool) -> Result<Push, Error> {
        if !*told {
            events.established().await?;
            *told = true;
            self.note(&format!("listening as {}; Ctrl-C ends", visible(&self.account.name)));
        }
        let ended = || Err(Error::Protocol { message: "the events ended".to_owned() });
        events.next().await.unwrap_or_else(ended)
    }

    /// Shows an event. Returns whether the account was deleted.
    fn show(&mut self, push: &Push, ids: &mut Vec<u64>) -> Result<bool> {
        let event = ChatPush::decode(&push.payload[..]).context("the servers do not run the chat application")?.event;
        match event {
            // `chat read` or the interactive mode may have shown the message already.
            Some(Event::Message(message)) if self.account.login.was_shown(message.id) => {}
            Some(Event::Message(message)) => {
                print(self.global, message_json(&message), || line(&message))?;
                ids.push(message.id);
                self.account.login.shown(0, message.id, None); // Ids ascend, so this is the last one.
                self.account.unmarked_up_to.insert(message.conversation, message.id);
                self.shown += 1;
            }
            // A group message, or a new version of an earlier message.
            Some(Event::Updated(message)) => {
                if message.from != self.account.name && !self.account.login.was_shown(message.id) {
                    print(self.global, message_json(&message), || line(&message))?;
                    self.account.login.shown(0, message.id, None);
                    self.account.unmarked_up_to.insert(message.conversation, message.id);
                    self.shown += 1;
                }
            }
            Some(Event::ConversationChanged(_)) => self.has_changed = true,
            Some(Event::AccountDeleted(_)) => return Ok(true),
            Some(Event::LoggedOut(_)) => {
                let name = visible(&self.account.name);
                return Err(not_logged_in(format!(
                    "{name} has logged in elsewhere as often as it may, which ended this login; run `chat login {name}`"
                )));
            }
            Some(Event::Edited(message)) => {
                print(self.global, with_event_type("edited", message_json(&message)), || edited(&message))?;
            }
            Some(Event::Reaction(notice)) => {
                print(self.global, with_event_type("reaction", reaction_json(&notice)), || reaction(&notice))?;
            }
            // Only the interactive mode shows these events. `None` is an event type from a newer module version.
            Some(Event::Typing(_) | Event::Presence(_) | Event::Unsent(_)) | None => {}
        }
        Ok(false)
    }

    async fn mark(&mut self, message_ids: Vec<u64>, cursor: Option<replicator_client::Cursor>) -> Result<()> {
        self.account.lock().await?;
        self.account.login.shown(0, message_ids.last().copied().unwrap_or(0), cursor);
        while let Some(marking) = self.account.marking_conversation() {
            self.account.execute(marking).await?;
        }
        let marked = self.account.mark(message_ids).await;
        self.account.save(false)?;
        self.account.unlock();
        match marked {
            // The messages were printed, so only warn. They stay unread, and `chat read` will show them again.
            Err(error) if !error.is::<Refused>() => {
                self.note(&format!("a message shown could not be marked read: {}", message(&error)));
                Ok(())
            }
            other => other,
        }
    }
}
