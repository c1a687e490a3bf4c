//! An open login: holds the login's lock and session, and persists the session's progress after each response.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use prost::Message as _;
use replicator_client::{Client, Consistency, Cursor, Error, Executed, Lineage, LogIndex, Session};
use replicator_proto::chat::v1::{
    self as chat, ChatErrorCode, ChatQuery, ChatRequest, ChatResponse, chat_query, chat_request, chat_response,
};
use replicator_terminal::ReplicaResponse;
use tokio::time::Instant;

use crate::{
    args::Global,
    description::describe_answer,
    device::Device,
    failure::{explain, is_outcome_unknown, is_refused, not_logged_in, refused, unsupported, usage},
    feed, forms,
    login::log_in,
    state::{Lock, Login, Store},
    vote::Vote,
};

/// The chat module's limit on the entries per page, and on the message ids or conversations per request.
pub(crate) const PAGE: u32 = 1_000;
/// Minimum interval of the requests that mark messages as read while they arrive. Each is a log entry, and all members of a
/// group send them.
pub const MARK_INTERVAL: Duration = Duration::from_secs(2);

/// The payload of a `ChatResponse`. [`answer`] converts the `Error` variant to an `Err`.
pub(crate) type Reply = chat_response::Result;

/// Creates a client with the endpoints and TLS certificate from the command line, falling back to those saved in
/// `login`.
pub(crate) fn client(global: &Global, login: Option<&Login>) -> Result<Client> {
    let endpoints = match login {
        Some(login) if global.endpoints.is_empty() => &login.endpoints,
        _ => &global.endpoints,
    };
    if endpoints.is_empty() {
        return Err(usage("no server is known; give --endpoints HOST:PORT,… or set CHAT_ENDPOINTS"));
    }
    let endpoints = endpoints.iter().filter(|endpoint| !endpoint.trim().is_empty()).cloned();
    let mut builder = Client::builder().endpoints(endpoints).deadline(global.deadline);
    if let Some(tls) = certificate(global, login) {
        builder = builder.tls(tls);
    }
    builder.build().map_err(|error| usage(error.to_string()))
}

/// Returns the TLS certificate's path: `--tls`, or else the path saved in `login` if its endpoints are used too. The
/// path is absolute, so that it works from any directory.
pub(crate) fn certificate(global: &Global, login: Option<&Login>) -> Option<PathBuf> {
    let given = global.tls.as_ref().map(|given| std::path::absolute(given).unwrap_or_else(|_| given.clone()));
    given.or_else(|| login.filter(|_| global.endpoints.is_empty())?.tls.clone())
}

/// Loads the saved login for `--user`, or else the most recent login.
pub(crate) fn last_login(global: &Global, store: &Store) -> Option<Login> {
    let last = global.user.clone().or_else(|| store.current());
    last.and_then(|account| store.load(&account).ok().flatten())
}

/// Creates a client with the most recent login's connection settings, unless the command line overrides them.
pub(crate) fn client_of_last(global: &Global, store: &Store) -> Result<Client> {
    client(global, last_login(global, store).as_ref())
}

/// Returns the account name to use: `--user`, or else the account of the most recent login.
pub(crate) fn account(global: &Global, store: &Store) -> Result<String> {
    let saved = |name: &String| !matches!(store.load(name), Ok(None));
    let named = global
        .user
        .as_ref()
        .map(|user| forms::name_forms(user).into_iter().find(saved).unwrap_or_else(|| user.clone()));
    named
        .or_else(|| store.current())
        .ok_or_else(|| not_logged_in("nobody is logged in; run `chat login NAME`, or `chat register NAME` before it"))
}

/// When [`Account::mark`] sends its marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    Now,
    /// Within [`MARK_INTERVAL`] of the last marks, the marks are only saved with the login, until [`Account::marks_due`].
    /// No command of this login shows saved messages again.
    Soon,
}

pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) session: Session,
    pub(crate) login: Login,
    pub(crate) store: Store,
    /// While this lock is held, no other command can use the session's sequence numbers.
    pub(crate) lock: Option<Lock>,
    /// Whether no request has been executed since the session was resumed, so its sequence number may be stale.
    pub(crate) fresh: bool,
    /// The consistency of queries.
    pub(crate) consistency: Consistency,
    /// Command-line options. `deadline` is how long a request is retried before its outcome counts as unknown.
    pub(crate) global: Global,
    /// When marks were last sent.
    pub(crate) marked_at: Option<Instant>,
    /// When the marks that [`Urgency::Soon`] has deferred must be sent.
    pub(crate) marks_due: Option<Instant>,
}

impl Account {
    /// Opens and locks the login that the command line names.
    pub(crate) async fn open(global: &Global) -> Result<Self> {
        let store = Store::open(global.state_dir.as_deref())?;
        let name = account(global, &store)?;
        let lock = store.lock(&name).await?;
        let login = load(&store, &name)?;
        let client = client(global, Some(&login))?;
        let session = Session::resume(&client, login.session.clone());
        // An old login's session may have expired, in which case the device key, if any, logs in again. Check with the
        // servers first, because a running interactive mode may have kept the session alive.
        let is_old = store.age(&name).is_some_and(|age| age > login.session.ttl);
        if is_old && Device::load(&store, &name).is_some() && has_ended(&session).await {
            let ttl = login.session.ttl;
            return log_in(global, &client, &store, lock, &name, &[], ttl).await;
        }
        Ok(Self { fresh: true, ..Self::logged_in(global, store, lock, login, session) })
    }

    /// Wraps a new login and its session, whose lock is held.
    pub(crate) fn logged_in(global: &Global, store: Store, lock: Lock, login: Login, session: Session) -> Self {
        let (name, global) = (login.account.clone(), global.clone());
        let (consistency, marked_at, marks_due) = (Consistency::Linearizable, None, None);
        Self { name, session, login, store, lock: Some(lock), fresh: false, consistency, global, marked_at, marks_due }
    }

    /// Returns a copy for queries, without the lock. Its queries are retried as long as requests are.
    pub(crate) fn reader(&self) -> Self {
        let session = Session::resume(&self.session.client().with_deadline(self.global.deadline), self.session.saved());
        let (name, login, store, global) =
            (self.name.clone(), self.login.clone(), self.store.clone(), self.global.clone());
        Self { name, session, login, store, lock: None, global, ..*self }
    }

    /// Lets other commands use the login, until [`Account::lock`] is called.
    pub(crate) fn unlock(&mut self) {
        self.lock = None;
    }

    /// Locks the login again, and reloads it, since other commands may have changed it. If the user has logged out
    /// meanwhile, returns an error but keeps the lock.
    pub(crate) async fn lock(&mut self) -> Result<()> {
        if self.lock.is_none() {
            self.lock = Some(self.store.lock(&self.name).await?);
            self.login = load(&self.store, &self.name)?;
            self.session = Session::resume(self.session.client(), self.login.session.clone());
            self.fresh = true;
        }
        Ok(())
    }

    /// Executes a request, and saves the session's progress.
    pub(crate) async fn execute(&mut self, action: chat_request::Action) -> Result<(Reply, Executed)> {
        let done = self.execute_unsaved(action).await?;
        self.login.unresolved = false;
        self.save(false)?;
        Ok(done)
    }

    /// Like [`Account::execute`], but doesn't save the progress after success, so that the caller can
    /// change the login first.
    ///
    /// `SequenceReused` on the first request of a resumed session means that an earlier command was killed after its
    /// requests were executed, but before it saved. The request is then resent with the next sequence number. After
    /// `SequenceGap` or `SequenceStale`, it is resent with the number after the session's last.
    async fn execute_unsaved(&mut self, action: chat_request::Action) -> Result<(Reply, Executed)> {
        assert!(self.lock.is_some(), "a session's numbers are given out under the login's lock");
        let (was_unresolved, number) = (self.login.unresolved, self.session.next_sequence());
        // Users never rerun mark-as-read requests, so don't record these as unresolved.
        let is_mark = matches!(action, chat_request::Action::MarkRead(_) | chat_request::Action::ReadMany(_));
        if !is_mark {
            self.login.unresolved = true;
            self.save(false)?;
        }
        let mut resends = if self.fresh { self.session.window().max(1) } else { 0 };
        let done = loop {
            let done = execute(&self.global, &self.session, action.clone(), &self.name).await;
            match done.as_ref().err().and_then(|error| error.downcast_ref::<Error>()) {
                Some(error) if error.is_resynchronised() && resends > 0 => {
                    // One resend fixes a gap or a stale sequence number. A reused number may need a whole window of
                    // resends.
                    resends = if matches!(error, Error::SequenceReused { .. }) { resends - 1 } else { 0 };
                }
                _ => break done,
            }
        };
        self.fresh = false;
        if let Err(error) = &done {
            // Even if this attempt reached no server, an earlier attempt with the same sequence number may have.
            let still = was_unresolved && self.session.next_sequence() == number;
            self.login.unresolved = still || (!is_mark && is_outcome_unknown(error));
            // Traps and refusals consume a sequence number too. Without saving, a rerun of the command would get the
            // same stored refusal forever.
            self.save(false)?;
        }
        done
    }

    /// Locks the login, and marks the messages `shown` as read: `(conversation, message id)`. `cursor` is the feed's
    /// position, and without it `listen` resumes at its old one.
    ///
    /// # Errors
    /// While an interrupted command's outcome is unknown: its sequence number must stay free for the user's retry. The
    /// marks are then saved with the login, and a later call sends them.
    pub(crate) async fn mark(
        &mut self,
        lineage: Lineage,
        shown: Vec<(u64, u64)>,
        cursor: Option<Cursor>,
        urgency: Urgency,
    ) -> Result<()> {
        // Each save rewrites all deferred marks, so their number is limited.
        let may_defer = urgency == Urgency::Soon && self.login.unmarked.len() + shown.len() < PAGE as usize;
        let due = self.marked_at.map(|at| at + MARK_INTERVAL).filter(|due| may_defer && Instant::now() < *due);
        self.marks_due.take_if(|_| due.is_none());
        if !self.add_marks(lineage, shown, cursor).await? {
            return Ok(());
        }
        if due.is_some() {
            self.marks_due = due;
            return Ok(());
        }
        if !self.login.unresolved && !self.login.unmarked.is_empty() {
            self.marked_at = Some(Instant::now());
            for request in mark_requests(&self.login.unmarked) {
                self.execute_unsaved(request).await?;
            }
            self.login.unmarked.clear();
            self.save(false)?;
        }
        if !self.login.unmarked.is_empty() {
            bail!("an earlier command of this login may or may not have been done; repeat that first");
        }
        Ok(())
    }

    /// Locks the login, and saves the arguments of [`Account::mark`] with it. Returns false, without saving them, if the
    /// cluster was restored since `lineage`, as the ids may belong to other messages now.
    async fn add_marks(&mut self, lineage: Lineage, shown: Vec<(u64, u64)>, cursor: Option<Cursor>) -> Result<bool> {
        self.lock().await?;
        if lineage != self.session.lineage() {
            return Ok(false);
        }
        self.login.unmarked.extend(shown);
        self.login.set_cursor(cursor.or(self.login.cursor()));
        self.save(false)?;
        Ok(true)
    }

    /// Marks all present messages as read, shown or not. Returns how many were unread.
    pub(crate) async fn mark_all(&mut self) -> Result<u64> {
        // The bound ends the loop even if new messages keep coming.
        let all_up_to = feed::last_message_id(self).await?;
        let mut count = 0;
        loop {
            let request = chat_request::Action::ReadMany(chat::ReadMany { conversations: Vec::new(), all_up_to });
            let (Reply::Marked(marked), _) = self.execute(request).await? else { return Err(unexpected()) };
            count += u64::from(marked.count);
            if !marked.more {
                return Ok(count);
            }
        }
    }

    /// Converts the log position of a feed's cursor. `None` if it has none.
    pub(crate) fn cursor(&self, chat::ChangeCursor { log_index, ordinal, .. }: chat::ChangeCursor) -> Option<Cursor> {
        (log_index != 0).then(|| Cursor { lineage: self.session.lineage(), log_index: LogIndex(log_index), ordinal })
    }

    /// Executes a query in the session.
    pub(crate) async fn query(&self, action: chat_query::Action) -> Result<Reply> {
        query(&self.global, self.session.client(), Some(&self.session), self.consistency, action, &self.name).await
    }

    /// Executes a query that lists messages. A conversation that the user has left has none.
    pub(crate) async fn messages(&self, action: chat_query::Action) -> Result<chat::Messages> {
        match self.query(action).await {
            Ok(Reply::Messages(messages)) => Ok(messages),
            Ok(_) => Err(unexpected()),
            Err(error) if is_refused(&error, ChatErrorCode::NoSuchConversation) => Ok(chat::Messages::default()),
            Err(error) => Err(error),
        }
    }

    /// Returns the number of unread messages in all conversations.
    pub(crate) async fn unread(&self) -> Result<u64> {
        let Reply::LoggedIn(me) = self.query(chat_query::Action::WhoAmI(chat::WhoAmI {})).await? else {
            return Err(unexpected());
        };
        Ok(me.unread + me.unread_in_groups.ok_or_else(unsupported)?)
    }

    /// Saves the session's progress.
    pub(crate) fn save(&mut self, durable: bool) -> Result<()> {
        self.login.session = self.session.saved();
        self.store.save(&self.login, durable)
    }
}

/// Returns the requests that mark the messages `shown` as read: `(conversation, message id)`.
fn mark_requests(shown: &BTreeSet<(u64, u64)>) -> Vec<chat_request::Action> {
    // A saved login may have marks without a conversation, for messages in the mailbox.
    let in_mailbox: Vec<u64> = shown.range(..(1, 0)).map(|(_, id)| *id).collect();
    // `shown` is sorted, so the map keeps each conversation's last message.
    let last: BTreeMap<u64, u64> = shown.range((1, 0)..).copied().collect();
    let last: Vec<_> =
        last.into_iter().map(|(conversation, message_id)| chat::ReadUpTo { conversation, message_id }).collect();
    let by_id = |ids: &[u64]| chat_request::Action::MarkRead(chat::MarkRead { message_ids: ids.to_vec() });
    let by_conversation = |last: &[chat::ReadUpTo]| {
        chat_request::Action::ReadMany(chat::ReadMany { conversations: last.to_vec(), all_up_to: 0 })
    };
    in_mailbox.chunks(PAGE as usize).map(by_id).chain(last.chunks(PAGE as usize).map(by_conversation)).collect()
}

async fn has_ended(session: &Session) -> bool {
    matches!(session.keep_alive().await, Err(Error::SessionExpired { .. } | Error::LineageMismatch { .. }))
}

fn load(store: &Store, name: &str) -> Result<Login> {
    store.load(name)?.ok_or_else(|| not_logged_in(format!("{name} is not logged in here; run `chat login {name}`")))
}

/// Executes a request in `session`. With `--vote`, sends it to every server and returns the majority's response.
pub(crate) async fn execute(
    global: &Global,
    session: &Session,
    action: chat_request::Action,
    account: &str,
) -> Result<(Reply, Executed)> {
    let request = ChatRequest { action: Some(action) }.encode_to_vec();
    let outcome = if global.vote {
        session.execute_vote(request).await.and_then(|vote| {
            global.votes.record(Vote::new(&vote, |executed| ReplicaResponse {
                text: describe_answer(&executed.response),
                log_index: executed.log_index.0,
                digest: Some(executed.state_digest.to_string()),
            }));
            vote.answer
        })
    } else {
        session.execute_within(request, global.deadline).await
    };
    answered(outcome, account)
}

/// Decodes the chat module's response to a request, and adds advice for the user to errors.
pub(crate) fn answered(outcome: Result<Executed, Error>, account: &str) -> Result<(Reply, Executed)> {
    let executed = outcome.map_err(|error| explain(error, account))?;
    Ok((answer(&executed.response, account)?, executed))
}

/// Executes a query, with `--vote` at every server.
pub(crate) async fn query(
    global: &Global,
    client: &Client,
    session: Option<&Session>,
    consistency: Consistency,
    action: chat_query::Action,
    account: &str,
) -> Result<Reply> {
    let request = ChatQuery { action: Some(action) }.encode_to_vec();
    let answered = if global.vote {
        client.query_vote(request, consistency, session).await.and_then(|vote| {
            global.votes.record(Vote::new(&vote, |answer| ReplicaResponse {
                text: describe_answer(&answer.response),
                log_index: answer.log_index.0,
                digest: None,
            }));
            vote.answer
        })
    } else {
        client.query(request, consistency, session).await
    };
    answer(&answered.map_err(|error| explain(error, account))?.response, account)
}

/// Lists all accounts that match a pattern in any of its Unicode forms, page by page.
pub(crate) async fn list(
    global: &Global,
    client: &Client,
    session: Option<&Session>,
    pattern: &str,
    account: &str,
) -> Result<Vec<String>> {
    let mut names = BTreeSet::new();
    for pattern in forms::name_forms(pattern) {
        let mut page_token = String::new();
        loop {
            let action = chat::ListAccounts { pattern: pattern.clone(), page_size: PAGE, page_token };
            let action = chat_query::Action::ListAccounts(action);
            let Reply::Accounts(page) =
                query(global, client, session, Consistency::Linearizable, action, account).await?
            else {
                return Err(unexpected());
            };
            names.extend(page.accounts);
            page_token = page.next_page_token;
            if page_token.is_empty() {
                break;
            }
        }
    }
    Ok(names.into_iter().collect())
}

/// Looks up the account name that `typed` refers to. Prefers a Unicode normalization form of `typed`, and falls back to
/// a unique case-insensitive match. Returns `None` if no account matches.
pub(crate) async fn find(
    global: &Global,
    client: &Client,
    caller: Option<&Account>,
    typed: &str,
) -> Result<Option<String>> {
    // Normalization turns a full-width `*` into a wildcard, which would need a login.
    if forms::name_forms(typed).iter().any(|form| form.is_empty() || form.contains(['*', '?'])) {
        return Ok(None);
    }
    let (session, account) = caller.map_or((None, typed), |caller| (Some(&caller.session), &caller.name));
    let found = list(global, client, session, typed, account).await?;
    let mut same = found.iter().filter(|name| forms::is_same_name(name, typed));
    let only = same.next().filter(|_| same.next().is_none()).cloned();
    Ok(forms::name_forms(typed).into_iter().find(|form| found.contains(form)).or(only))
}

pub(crate) fn answer(response: &[u8], account: &str) -> Result<Reply> {
    let response = ChatResponse::decode(response).context("the servers do not run the chat application")?;
    match response.result {
        Some(Reply::Error(error)) => Err(refused(error, account)),
        Some(answer) => Ok(answer),
        None => Err(unexpected()),
    }
}

/// Returns the error for a response whose type doesn't match the request.
pub(crate) fn unexpected() -> anyhow::Error {
    anyhow::anyhow!("the servers run another version of the chat application; update this program")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use replicator_client::{SavedSession, Sequence, SessionId};

    use super::*;
    use crate::{args::Cli, conversation::Conversation};

    /// An account whose servers don't accept connections.
    async fn unreachable(folder: &tempfile::TempDir) -> Account {
        let Cli { global, .. } = Cli::try_parse_from(["chat"]).unwrap();
        let client = Client::builder().endpoints(["a:1"]).connect_with(|_| std::future::pending());
        let client = client.deadline(Duration::ZERO).build().unwrap();
        let saved = SavedSession {
            id: SessionId([1; 16]),
            lineage: Lineage(7),
            next_sequence: Sequence(1),
            ttl: Duration::ZERO,
            window: 16,
            log_index: LogIndex(5),
            request_bytes_max: 0,
        };
        let store = Store::open(Some(folder.path())).unwrap();
        let lock = store.lock("alice").await.unwrap();
        let login = Login::new("alice", Vec::new(), saved.clone());
        let session = Session::resume(&client, saved);
        Account::logged_in(&Global { deadline: Duration::ZERO, ..global }, store, lock, login, session)
    }

    #[tokio::test]
    async fn marking_as_read_does_not_use_the_number_of_a_pending_command() {
        let folder = tempfile::tempdir().unwrap();
        let mut account = unreachable(&folder).await;
        let saved = |account: &Account| account.store.load("alice").unwrap().unwrap();
        let logout = chat_request::Action::Logout(chat::Logout {});
        account.execute(logout.clone()).await.unwrap_err();
        assert!(!saved(&account).unresolved, "no server was reached: nothing was done");

        account.login.unresolved = true;
        let error = account.mark(Lineage(7), vec![(2, 1)], None, Urgency::Now).await.unwrap_err();
        assert!(error.to_string().contains("repeat that first"), "{error:#}");
        account.mark(Lineage(8), vec![(2, 3)], None, Urgency::Now).await.unwrap();
        assert_eq!(saved(&account).unmarked, [(2, 1)].into(), "the other mark is from before a restore");
        account.execute(logout).await.unwrap_err();
        assert!(saved(&account).unresolved, "an earlier attempt may have reached one");
    }

    #[test]
    fn one_request_marks_a_page_of_conversations_up_to_their_last_messages() {
        let shown = (1..=u64::from(PAGE) + 1).flat_map(|id| [(id, 2 * id), (id, 2 * id + 1)]).collect();
        let [chat_request::Action::ReadMany(first), chat_request::Action::ReadMany(second)] =
            &mark_requests(&shown)[..]
        else {
            panic!("not two requests")
        };
        assert_eq!(first.conversations.len(), PAGE as usize);
        assert_eq!(second.conversations, [chat::ReadUpTo { conversation: 1_001, message_id: 2_003 }]);
    }

    #[tokio::test]
    async fn name_lookup_is_retried_as_long_as_its_request() {
        let folder = tempfile::tempdir().unwrap();
        let mut account = unreachable(&folder).await;
        Conversation::resolve(&account, "bob", false).await.unwrap_err();
        account.global.deadline = Duration::MAX;
        let found =
            tokio::time::timeout(Duration::from_millis(50), Conversation::resolve(&account, "bob", false)).await;
        assert!(found.is_err(), "{found:?}");
    }
}
