//! Follows the module's feed of changes (`ListChanges`), for `listen`, `read` and the interactive mode.
//!
//! The feed is read from the chat's state. A new message is taken from its event if it continues what the feed has
//! delivered (see [`position`]). Any other event only signals that the feed must be read again. So a lost or repeated event
//! loses and doubles nothing.

mod position;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    ops::Range,
    time::Duration,
};

use anyhow::{Context as _, Result};
use prost::Message as _;
use replicator_client::{
    Consistency, Cursor, Error, Event as Arrival, LogIndex, SavedSession, Sequence, Session, Subscription,
};
use replicator_proto::chat::v1::{
    self as chat, ChangeCursor, ChangeKind, ChatErrorCode, ChatPush, ListChanges, chat_push::Event,
    chat_query::Action as Query,
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, Interval, MissedTickBehavior, sleep_until},
};

use self::position::Fit;
pub(crate) use self::position::has_delivered;
use crate::{
    account::{Account, PAGE, Reply, unexpected},
    failure::{explain, is_refused, is_unavailable, last_attempt_message, not_logged_in},
    inbox,
    output::visible,
};

/// The feed is read at least this often, in case that the last event was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How often the saved login is checked for requests of other commands. A session gets no events of its own changes.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval of the queries that only update a terminal's counts of unread messages.
const COUNTS_INTERVAL: Duration = Duration::from_millis(500);
/// If a query finds the login ended, how long to wait for the event that says why.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of updates that are read ahead.
const UPDATES_MAX: usize = 4;

/// Returns the query for all unread messages after `message_id`, and for other changes after `changed_after`. Without
/// `changed_after`, those begin now.
pub(crate) fn unread_after(message_id: u64, changed_after: Option<Cursor>) -> ListChanges {
    let (log_index, ordinal) = changed_after.map_or((0, 0), |cursor| (cursor.log_index.0, cursor.ordinal));
    let after = Some(ChangeCursor { message_id, log_index, ordinal });
    ListChanges { after, page_size: PAGE, unread_only: true, received: Vec::new() }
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
        let page = page(account, list.clone()).await?;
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

/// Whom a feed serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// Gets every message, as a line.
    Lines,
    /// Shows counts of unread messages, which only queries update. If new messages don't fit in a page, the feed skips
    /// them, and continues at the present.
    Terminal,
}

pub(crate) enum Update {
    Changes {
        /// A page of the module, or messages from events with their conversations as last listed.
        page: chat::Changes,
        /// The ids of the messages after `page` that the feed leaves out. Empty except for [`Reader::Terminal`].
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
    /// Says that the session's requests with these sequence numbers have only marked messages, and need no query.
    Marked(Range<Sequence>),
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
    pub(crate) fn start(account: &Account, first: Option<Query>, list: ListChanges, reader: Reader) -> Self {
        let ((sender, updates), (requests, requested)) = (mpsc::channel(UPDATES_MAX), mpsc::unbounded_channel());
        let mut login_checks = tokio::time::interval(LOGIN_CHECK_INTERVAL);
        login_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut follower = Follower {
            account: Account { consistency: Consistency::Session, ..account.reader() },
            pushed_up_to: list.after.and_then(|after| account.cursor(after)),
            list,
            reader,
            conversations: None,
            subscription: None,
            taken: Vec::new(),
            received_before_taken: Vec::new(),
            queries: first.into_iter().collect(),
            requested,
            due: None,
            read_at: Instant::now(),
            login_checks,
            next_sequence: Some(account.session.next_sequence()),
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
    reader: Reader,
    /// The conversations as the module has last described them, by id. `None` until they are listed.
    conversations: Option<BTreeMap<u64, chat::Conversation>>,
    /// The established subscription to the session and the topics of `conversations`.
    subscription: Option<Subscription>,
    /// New messages from events that aren't in an [`Update`] yet. `list.received` already includes them.
    taken: Vec<chat::Change>,
    /// What `list.received` was before the messages in `taken`.
    received_before_taken: Vec<chat::Received>,
    /// The position of the last event, after which a new subscription continues.
    pushed_up_to: Option<Cursor>,
    queries: VecDeque<Query>,
    requested: mpsc::UnboundedReceiver<Request>,
    /// When to read the next page. `None` for now.
    due: Option<Instant>,
    /// When the last page was read.
    read_at: Instant,
    login_checks: Interval,
    /// The saved login's next sequence number at the last check, or after marks that need no query. `None` if another
    /// command has removed or replaced the login.
    next_sequence: Option<Sequence>,
}

impl Follower {
    async fn next(&mut self) -> Result<Update> {
        let mut is_logged_out = false;
        loop {
            if self.taken.len() >= PAGE as usize {
                return Ok(self.deliver_taken());
            }
            if let Some(query) = self.queries.front().cloned().filter(|_| self.taken.is_empty()) {
                let messages = self.account.messages(query.clone()).await?;
                self.queries.pop_front();
                return Ok(Update::Messages(query, messages));
            }
            if self.conversations.is_none() {
                return self.read_page().await;
            }
            match self.wait().await.map(|push| push.map(|push| (push.event, push.previous_id))) {
                Ok(Some((Some(event @ (Event::Typing(_) | Event::Presence(_) | Event::AccountDeleted(_))), _))) => {
                    return Ok(Update::Notice(event));
                }
                Ok(Some((Some(Event::LoggedOut(_)), _))) => {
                    let (name, why) = (visible(&self.account.name), "by this account or because it has too many");
                    return Err(not_logged_in(format!(
                        "the login of {name} was ended, {why}; run `chat login {name}`"
                    )));
                }
                Ok(Some(_)) if is_logged_out => {} // Earlier events must not end the wait for the reason.
                Ok(Some((Some(Event::Message(message) | Event::Updated(message)), previous_id @ 1..))) => {
                    self.take(message, previous_id);
                }
                Ok(Some(_)) => self.due = None, // Also for an unknown event of a newer module.
                // A later event may have edited or deleted the taken messages, so the page that is due lists them instead.
                Ok(None) if !self.taken.is_empty() && self.due.is_none() => {
                    (self.taken, self.list.received) = (Vec::new(), mem::take(&mut self.received_before_taken));
                }
                Ok(None) if !self.taken.is_empty() => return Ok(self.deliver_taken()),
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

    /// Takes a new message from its event, or else makes the next page due.
    fn take(&mut self, mut message: chat::Message, previous_id: u64) {
        // A page that is due may have earlier changes.
        let is_current = self.due.is_some_and(|due| Instant::now() < due);
        let conversation = self.conversations.as_ref().and_then(|known| known.get(&message.conversation));
        let Some(conversation) = conversation.filter(|_| is_current) else { return self.due = None };
        if self.taken.is_empty() {
            self.received_before_taken.clone_from(&self.list.received);
        }
        match position::take(&mut self.list, message.conversation, message.id, previous_id) {
            Fit::Delivered => {}
            Fit::Taken => {
                // All members of a group get the same event, so its `unread` is always false.
                message.unread |= conversation.is_group && message.from != self.account.name;
                self.taken.push(change(ChangeKind::New, message));
            }
            Fit::Gap => self.due = None,
        }
    }

    fn deliver_taken(&mut self) -> Update {
        if self.reader == Reader::Terminal {
            self.due = self.due.min(Some(self.read_at + COUNTS_INTERVAL));
        }
        let changes = mem::take(&mut self.taken);
        let named = BTreeSet::from_iter(changes.iter().map(|change| change.conversation));
        let conversations = named.iter().filter_map(|id| self.conversations.as_ref()?.get(id)).cloned().collect();
        let page = chat::Changes { changes, conversations, next: self.list.after, more: false, has_gap: false };
        Update::Changes { page, skipped: 0..0, listed: None, next: self.list.clone() }
    }

    /// Waits for an event. Returns `None` if the next page is due, or `taken` has all messages that have arrived.
    async fn wait(&mut self) -> Result<Option<ChatPush>, Error> {
        let session = &self.account.session;
        let Some(subscription) = &mut self.subscription else {
            let topics = self.conversations.iter().flat_map(topics).cloned();
            let mut subscription = session.client().subscribe(Some(session), topics, self.pushed_up_to);
            require(session, subscription.established().await?.log_index);
            // No event has signalled the changes before the subscription.
            (self.subscription, self.due) = (Some(subscription), None);
            return Ok(None);
        };
        loop {
            let due = self.due.filter(|_| self.taken.is_empty());
            tokio::select! {
                // All events that have arrived share one query or update.
                biased;
                Some(arrival) = subscription.next_event() => {
                    let payload = match arrival? {
                        Arrival::Ephemeral { payload, .. } => payload,
                        Arrival::Push(push) => {
                            self.pushed_up_to = Some(push.cursor);
                            require(session, push.cursor.log_index);
                            push.payload
                        }
                    };
                    return Ok(Some(ChatPush::decode(&payload[..]).unwrap_or_default()));
                }
                Some(request) = self.requested.recv() => match request {
                    Request::Changes => self.due = None,
                    Request::Marked(used) if Some(used.start) == self.next_sequence => self.next_sequence = Some(used.end),
                    Request::Marked(_) => {}
                    Request::Messages(query) => {
                        self.queries.push_back(query);
                        self.due = None;
                    }
                },
                () = async { if let Some(due) = due { sleep_until(due).await } } => return Ok(None),
                _ = self.login_checks.tick() => {
                    let login = self.account.store.load(&self.account.name).ok().flatten();
                    let saved = login.map(|login| login.session).filter(|saved| saved.id == session.id());
                    let next_sequence = saved.as_ref().map(|saved| saved.next_sequence);
                    if mem::replace(&mut self.next_sequence, next_sequence) != next_sequence {
                        require(session, saved.map_or(LogIndex(0), |saved| saved.log_index));
                        self.due = None;
                    }
                }
            }
        }
    }

    /// Reads the next page. Changes nothing if it fails, so that it can be retried.
    async fn read_page(&mut self) -> Result<Update> {
        self.due = None;
        let mut page = page(&self.account, self.list.clone()).await?;
        let mut next = cursor_after(&page)?;
        let (first_skipped, skips) = (next.message_id + 1, page.more && self.reader == Reader::Terminal);
        if skips {
            // The cursor keeps its log position, so edits, reactions and deletions aren't skipped.
            next.message_id = next.message_id.max(last_message_id(&self.account).await?);
        }
        let skipped = first_skipped..next.message_id + 1;
        // List after the page was read, so that later pages have all changes that the listing lacks.
        let listed = match page.has_gap || self.conversations.is_none() || !skipped.is_empty() {
            true => Some(inbox::conversations(&self.account, chat::ListConversations::default(), 0).await?),
            false => None,
        };
        self.update_conversations(&page, listed.as_deref());

        // The first subscription begins at the page's cursor, unless that has expired. It then gets the event of an
        // account's deletion in between.
        self.pushed_up_to = self.pushed_up_to.or(self.account.cursor(next));
        let unread_only = self.list.unread_only && page.more && !skips;
        self.list = ListChanges { unread_only, ..position::pass(&self.list, &mut page, next) };
        self.read_at = Instant::now();
        self.due = (!page.more).then_some(self.read_at + POLL_INTERVAL);
        Ok(Update::Changes { page, skipped, listed, next: self.list.clone() })
    }

    /// Applies `page` and a later listing to `conversations`, and ends the subscription if its topics are outdated.
    fn update_conversations(&mut self, page: &chat::Changes, listed: Option<&[chat::Conversation]>) {
        let known = self.conversations.get_or_insert_default();
        let subscribed = Vec::from_iter(topics(known).cloned());
        if listed.is_some() {
            known.clear();
        }
        for left in page.changes.iter().filter(|change| change.kind() == ChangeKind::Left) {
            known.remove(&left.conversation);
        }
        known.extend(listed.unwrap_or(&page.conversations).iter().map(|one| (one.id, one.clone())));
        if !topics(known).eq(&subscribed) {
            self.subscription = None;
        }
    }
}

/// Returns the topics of the groups among `conversations`.
fn topics(conversations: &BTreeMap<u64, chat::Conversation>) -> impl Iterator<Item = &String> {
    conversations.values().filter(|one| one.is_group).map(|group| &group.topic)
}

/// Makes the session's later queries wait for a node that has applied the log up to `log_index`.
fn require(session: &Session, log_index: LogIndex) {
    // Resuming records the log index in the client, which all its sessions share.
    let _ = Session::resume(session.client(), SavedSession { log_index, ..session.saved() });
}
