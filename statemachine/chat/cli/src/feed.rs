//! Follows the module's feed of changes (`ListChanges`), for `listen`, `read` and the interactive mode.
//!
//! The feed is read from the chat's state. An event only signals that it must be read again, so a lost or repeated event
//! changes nothing.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    ops::Range,
    time::Duration,
};

use anyhow::{Context as _, Result};
use prost::Message as _;
use replicator_client::{Consistency, Cursor, Error, Event as Arrival, SavedSession, Session, Subscription};
use replicator_proto::chat::v1::{
    self as chat, ChangeCursor, ChangeKind, ChatErrorCode, ChatPush, ListChanges, chat_push::Event,
    chat_query::Action as Query,
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep_until},
};

use crate::{
    account::{Account, PAGE, Reply, unexpected},
    failure::{explain, is_refused, is_unavailable, last_attempt_message, not_logged_in},
    inbox,
    output::visible,
};

/// The feed is read at least this often, in case that the last event was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// If a query finds the login ended, how long to wait for the event that says why.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of updates that are read ahead.
const UPDATES_MAX: usize = 4;

/// Returns the query for all unread messages after `message_id`, and for other changes after `changed_after`. Without
/// `changed_after`, those begin now.
pub(crate) fn unread_after(message_id: u64, changed_after: Option<Cursor>) -> ListChanges {
    let (log_index, ordinal) = changed_after.map_or((0, 0), |cursor| (cursor.log_index.0, cursor.ordinal));
    ListChanges { after: Some(ChangeCursor { message_id, log_index, ordinal }), page_size: PAGE, unread_only: true }
}

/// Reads a page of the feed.
pub(crate) async fn page(account: &Account, list: ListChanges) -> Result<chat::Changes> {
    let Reply::Changes(mut page) = account.query(Query::ListChanges(list)).await? else { return Err(unexpected()) };
    // These messages were shown, and only their marks are pending.
    let shown: BTreeSet<u64> = account.login.unmarked.iter().map(|(_, id)| *id).collect();
    page.changes.retain(|change| change.kind() != ChangeKind::New || !shown.contains(&change.message_id));
    Ok(page)
}

/// Returns the greatest message id that the chat has used.
pub(crate) async fn last_message_id(account: &Account) -> Result<u64> {
    Ok(cursor_after(&page(account, ListChanges::default()).await?)?.message_id)
}

fn cursor_after(page: &chat::Changes) -> Result<ChangeCursor> {
    page.next.context("the servers have sent no cursor")
}

/// Returns up to `limit` of the oldest unread messages after `after_id`, and their conversations.
pub(crate) async fn unread_messages(
    account: &Account,
    after_id: u64,
    limit: usize,
) -> Result<(Vec<chat::Message>, Vec<chat::Conversation>)> {
    let (mut messages, mut conversations, mut list) = (Vec::new(), Vec::new(), unread_after(after_id, None));
    loop {
        list.page_size = (limit - messages.len()).min(PAGE as usize) as u32;
        let page = page(account, list).await?;
        let new = page.changes.into_iter().filter(|change| change.kind() == ChangeKind::New);
        messages.extend(new.filter_map(|change| change.message).filter(|message| message.unread));
        conversations.extend(page.conversations);
        if !page.more || messages.len() >= limit {
            return Ok((messages, conversations));
        }
        list.after = page.next;
    }
}

/// Returns a change of `message` by its sender.
pub(crate) fn change(kind: ChangeKind, message: chat::Message) -> chat::Change {
    let (conversation, message_id, account) = (message.conversation, message.id, message.from.clone());
    chat::Change { kind: kind.into(), conversation, message_id, account, message: Some(message), ..Default::default() }
}

/// What a feed does with the new messages that don't fit in a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backlog {
    /// Delivers them in further pages.
    Deliver,
    /// Skips them, and continues at the present.
    Skip,
}

pub(crate) enum Update {
    Changes {
        page: chat::Changes,
        /// The ids of the messages after `page` that the feed leaves out. Empty except with [`Backlog::Skip`].
        skipped: Range<u64>,
        /// All conversations. Only with the first page, after a gap, and if messages were skipped.
        listed: Option<Vec<chat::Conversation>>,
        /// The query with which a new [`Feed`] continues after this page, in the same lineage.
        next: ListChanges,
    },
    /// The response to [`Request::Messages`]. Later changes of these messages come in later updates.
    Messages(Query, chat::Messages),
    /// An event that isn't a change: typing, presence, or the deletion of the account.
    Notice(Event),
    /// No node is reachable, for this reason. The feed keeps trying.
    Lost(String),
    /// The feed has ended, for example with its session.
    Ended(anyhow::Error),
}

pub(crate) enum Request {
    /// Reads the feed after a request of this session, which gets no events of its own changes.
    Changes,
    /// Runs a query that lists messages.
    Messages(Query),
}

/// A task that follows the feed for one session, until this is dropped.
pub(crate) struct Feed {
    pub(crate) updates: mpsc::Receiver<Update>,
    requests: mpsc::UnboundedSender<Request>,
    _task: JoinSet<()>,
}

impl Feed {
    /// Runs the query `first`, if any, and then reads the feed from `list` on. If that is `unread_only`, all new
    /// messages follow the unread ones. The page size of `list` applies only to the first page.
    pub(crate) fn start(account: &Account, first: Option<Query>, list: ListChanges, backlog: Backlog) -> Self {
        let ((sender, updates), (requests, requested)) = (mpsc::channel(UPDATES_MAX), mpsc::unbounded_channel());
        let mut follower = Follower {
            account: Account { consistency: Consistency::Session, ..account.reader() },
            list,
            backlog,
            topics: None,
            subscription: None,
            pushed_up_to: list.after.and_then(|after| account.cursor(after)),
            queries: first.into_iter().collect(),
            requested,
            due: None,
        };
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let update = follower.next().await.unwrap_or_else(|error| match is_unavailable(&error) {
                    true => Update::Lost(last_attempt_message(&error)),
                    false => Update::Ended(error),
                });
                if matches!(update, Update::Ended(_)) | sender.send(update).await.is_err() {
                    return;
                }
            }
        });
        Self { updates, requests, _task: task }
    }

    pub(crate) fn request(&self, request: Request) {
        let _ = self.requests.send(request); // If the task has ended, its last update says why.
    }
}

struct Follower {
    account: Account,
    /// The query for the next page.
    list: ListChanges,
    backlog: Backlog,
    /// The topic of each group. `None` until the conversations are listed.
    topics: Option<BTreeMap<u64, String>>,
    /// The established subscription, and its topics.
    subscription: Option<(Subscription, BTreeSet<String>)>,
    /// The position of the last event, after which a new subscription continues.
    pushed_up_to: Option<Cursor>,
    queries: VecDeque<Query>,
    requested: mpsc::UnboundedReceiver<Request>,
    /// When to read the next page. `None` for now.
    due: Option<Instant>,
}

impl Follower {
    async fn next(&mut self) -> Result<Update> {
        let mut is_logged_out = false;
        loop {
            if let Some(query) = self.queries.front().cloned() {
                let messages = self.account.messages(query.clone()).await?;
                self.queries.pop_front();
                return Ok(Update::Messages(query, messages));
            }
            if self.topics.is_none() {
                return self.read_page().await;
            }
            match self.wait().await {
                Ok(Some(event @ (Event::Typing(_) | Event::Presence(_) | Event::AccountDeleted(_)))) => {
                    return Ok(Update::Notice(event));
                }
                Ok(Some(Event::LoggedOut(_))) => {
                    let (name, why) = (visible(&self.account.name), "by this account or because it has too many");
                    return Err(not_logged_in(format!(
                        "the login of {name} was ended, {why}; run `chat login {name}`"
                    )));
                }
                Ok(Some(_)) if is_logged_out => {} // Earlier events must not end the wait for the reason.
                Ok(Some(_)) => self.due = None,
                Ok(None) => match self.read_page().await {
                    Err(error)
                        if is_refused(&error, ChatErrorCode::NotLoggedIn)
                            && !mem::replace(&mut is_logged_out, true) =>
                    {
                        self.due = Some(Instant::now() + REASON_TIMEOUT);
                    }
                    update => return update,
                },
                Err(Error::CursorExpired { .. }) => (self.subscription, self.pushed_up_to) = (None, None),
                Err(error) => return Err(explain(error, &self.account.name)),
            }
        }
    }

    /// Waits for an event, or returns `None` if the next page is due.
    async fn wait(&mut self) -> Result<Option<Event>, Error> {
        let session = &self.account.session;
        let topics: BTreeSet<String> = self.topics.iter().flat_map(BTreeMap::values).cloned().collect();
        let Some((subscription, _)) = self.subscription.as_mut().filter(|(_, subscribed)| *subscribed == topics) else {
            let mut subscription = session.client().subscribe(Some(session), topics.iter().cloned(), self.pushed_up_to);
            require(session, subscription.established().await?);
            self.subscription = Some((subscription, topics));
            return Ok(None); // No event has signalled the changes before the subscription.
        };
        let payload = tokio::select! {
            // All events that have arrived share one query.
            biased;
            Some(arrival) = subscription.next_event() => match arrival? {
                Arrival::Ephemeral { payload, .. } => payload,
                Arrival::Push(push) => {
                    self.pushed_up_to = Some(push.cursor);
                    require(session, push.cursor);
                    push.payload
                }
            },
            Some(request) = self.requested.recv() => match request {
                Request::Changes => return Ok(None),
                Request::Messages(query) => {
                    self.queries.push_back(query);
                    return Ok(None);
                }
            },
            () = async { if let Some(due) = self.due { sleep_until(due).await } } => return Ok(None),
        };
        // An unknown event of a newer module also makes the page due.
        Ok(ChatPush::decode(&payload[..]).ok().and_then(|push| push.event))
    }

    /// Reads the next page. Changes nothing if it fails, so that it can be retried.
    async fn read_page(&mut self) -> Result<Update> {
        self.due = None;
        let page = page(&self.account, self.list).await?;
        let mut next = cursor_after(&page)?;
        let (first_skipped, skips) = (next.message_id + 1, page.more && self.backlog == Backlog::Skip);
        if skips {
            // The cursor keeps its log position, so edits, reactions and deletions aren't skipped.
            next.message_id = next.message_id.max(last_message_id(&self.account).await?);
        }
        let skipped = first_skipped..next.message_id + 1;
        // List after the page was read, so that later pages have all changes that the listing lacks.
        let listed = match page.has_gap || self.topics.is_none() || !skipped.is_empty() {
            true => Some(inbox::conversations(&self.account, chat::ListConversations::default(), 0).await?),
            false => None,
        };
        let topics = self.topics.get_or_insert_default();
        if listed.is_some() {
            topics.clear();
        }
        for left in page.changes.iter().filter(|change| change.kind() == ChangeKind::Left) {
            topics.remove(&left.conversation);
        }
        let groups = listed.as_ref().unwrap_or(&page.conversations).iter().filter(|one| one.is_group);
        topics.extend(groups.map(|group| (group.id, group.topic.clone())));

        // The first subscription begins at the page's cursor, unless that has expired. It then gets the event of an
        // account's deletion in between.
        self.pushed_up_to = self.pushed_up_to.or(self.account.cursor(next));
        let unread_only = self.list.unread_only && page.more && !skips;
        self.list = ListChanges { after: Some(next), page_size: PAGE, unread_only };
        self.due = (!page.more).then(|| Instant::now() + POLL_INTERVAL);
        Ok(Update::Changes { page, skipped, listed, next: self.list })
    }
}

/// Makes the session's later queries wait for a node that has applied the log up to `cursor`.
fn require(session: &Session, cursor: Cursor) {
    // Resuming records the log index in the client, which all its sessions share.
    let _ = Session::resume(session.client(), SavedSession { log_index: cursor.log_index, ..session.saved() });
}
