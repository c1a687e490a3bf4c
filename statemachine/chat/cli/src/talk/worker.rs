//! The worker executes the jobs of the interactive mode one after the other: requests, which use the session's sequence
//! numbers, and queries between them.
//!
//! A request is retried without a deadline until it has an outcome, so that no typed line is lost or executed twice.
//! The login is locked only during a job, so that other commands for the account can run meanwhile.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use anyhow::Result;
use replicator_client::{Error, Executed, Lineage, SessionId};
use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query, chat_request::Action};
use tokio::{sync::mpsc, time::Instant};

use crate::{
    account::{self, Account, Reply, Urgency, unexpected},
    args::Global,
    conversation::Conversation,
    device::Device,
    failure::{explain, needs_login, not_logged_in},
    feed,
    files::Attachment,
    inbox,
    keys::Keys,
    login::log_in,
    output::{self, visible},
};

/// After this much idle time, the worker checks that the session is alive before it sends a request. A request that
/// fails with an expired session may have been executed, whereas an unsent request is safe to retry in a new session.
const IDLE: Duration = Duration::from_secs(30);

/// A typed text that is to be sent to a conversation.
#[derive(Clone)]
pub(super) struct Outgoing {
    pub(super) to: Conversation,
    /// Whether `to` has only a typed name, which must be resolved.
    pub(super) is_typed: bool,
    pub(super) text: String,
    /// Id of the message being replied to, or 0.
    pub(super) reply_to: u64,
    pub(super) file: Option<Attachment>,
}

#[derive(Clone)]
pub(super) enum Job {
    /// Sends a typed text.
    Send(Outgoing),
    /// Edits a message.
    Edit { to: Conversation, message_id: u64, text: String },
    /// Executes a request of a typed line.
    Execute(Action),
    /// Executes a query of a typed line.
    Query(Query),
    /// Resolves a typed name, to open its conversation. In the [`JobResult`], the second field has what was found.
    Find(String, Option<Conversation>),
    /// Saves a message's attachment. `path` is the file or directory that the user gave. In the [`JobResult`], it is
    /// the path of the saved file.
    Save { message_id: u64, path: Option<PathBuf> },
    /// Marks messages as read.
    Mark { shown: Vec<(u64, u64)>, urgency: Urgency },
    /// Marks all messages as read.
    MarkAll,
    /// Fetches the oldest unread messages for `/read`: `limit` to be shown, and `marked` more, as that many may have
    /// been shown already.
    Read { limit: usize, marked: usize },
    /// Replaces the ended session `gone`: with a login that another command has saved meanwhile, or by logging in
    /// again.
    Renew { gone: SessionId, keys: Option<Keys> },
    /// Deletes the saved login, because the account was deleted.
    Forget,
}

impl Job {
    /// Whether the job's result opens a conversation.
    pub(super) const fn opens(&self) -> bool {
        matches!(self, Self::Find(..) | Self::Execute(Action::CreateGroup(_)))
    }

    /// Whether later input depends on the job's result: a text goes to the conversation that was opened, and `/read`
    /// continues after the messages of the previous `/read`.
    pub(super) const fn holds_input(&self) -> bool {
        self.opens() || matches!(self, Self::Read { .. })
    }

    /// Returns the prefix for this job's error message, such as `not sent to bob ("hi")`.
    pub(super) fn failure_text(&self) -> String {
        match self {
            Self::Send(Outgoing { to, text, file, .. }) => {
                let file = file.as_ref().map(|file| format!("{} ", output::file(&file.description)));
                format!("not sent to {} ({}\"{}\")", visible(&to.name), file.unwrap_or_default(), visible(text))
            }
            Self::Save { message_id, .. } => format!("file of #{message_id} not saved"),
            Self::Find(name, _) => format!("{} not opened", visible(name)),
            Self::Edit { message_id, text, .. } => {
                format!("#{message_id} not edited (\"{}\")", visible(text))
            }
            _ => "not done".to_owned(),
        }
    }
}

pub(super) struct JobResult {
    pub(super) job: Job,
    pub(super) result: Result<Reply>,
    pub(super) executed: Option<Executed>,
    /// Whether the request may have reached a server, even if the result is an error.
    pub(super) maybe_sent: bool,
    /// A [reader](Account::reader) of the new session, if the job has replaced the old one.
    pub(super) renewed: Option<Account>,
    /// The [`Account::marks_due`] after the job.
    pub(super) marks_due: Option<Instant>,
}

pub(super) struct Worker {
    account: Account,
    global: Global,
    /// The lineage to which the ids in jobs belong.
    lineage: Lineage,
    /// When the session was last known to exist. Wall-clock time, because the monotonic clock may stop while a computer
    /// sleeps.
    alive: SystemTime,
}

impl Worker {
    pub(super) fn start(mut account: Account, global: &Global) -> (mpsc::Sender<Job>, mpsc::Receiver<JobResult>) {
        account.global.deadline = Duration::MAX;
        account.store.reports_waiting = false;
        account.unlock();
        let (jobs, mut waiting) = mpsc::channel(super::JOBS_MAX);
        let (sender, done) = mpsc::channel(super::JOBS_MAX);
        let mut worker =
            Self { lineage: account.session.lineage(), account, global: global.clone(), alive: SystemTime::UNIX_EPOCH };
        tokio::spawn(async move {
            while let Some(job) = waiting.recv().await {
                if sender.send(worker.run_job(job).await).await.is_err() {
                    return;
                }
            }
        });
        (jobs, done)
    }

    async fn run_job(&mut self, job: Job) -> JobResult {
        let mut done = JobResult {
            job: job.clone(),
            result: Err(unexpected()),
            executed: None,
            maybe_sent: false,
            renewed: None,
            marks_due: None,
        };
        let is_about_login = matches!(job, Job::Renew { .. } | Job::Forget);
        let is_mark = matches!(job, Job::Mark { .. });
        done.result = match self.account.lock().await {
            Err(error) if !(needs_login(&error) && is_about_login) => Err(error),
            // Another command has logged in after a restore.
            _ if self.account.session.lineage() != self.lineage && !is_about_login => {
                Err(not_logged_in("the chat was restored"))
            }
            // If another command has logged out or deleted the account, `lock` returns an error, but holds the lock.
            _ => self.execute_job(job, &mut done).await,
        };
        if let (Ok(_), Some(renewed)) = (&done.result, &done.renewed) {
            self.lineage = renewed.session.lineage();
        }
        self.account.unlock();
        // If the job has failed, its marks stay with the login until a later job sends them.
        JobResult { marks_due: self.account.marks_due.filter(|_| done.result.is_ok() || !is_mark), ..done }
    }

    async fn execute_job(&mut self, job: Job, done: &mut JobResult) -> Result<Reply> {
        if matches!(job, Job::Query(_) | Job::Read { .. } | Job::MarkAll) && self.account.marks_due.is_some() {
            self.send_deferred_marks().await; // The result must not count messages as unread that were shown.
        }
        match job {
            Job::Send(mut outgoing) => {
                if outgoing.is_typed {
                    (outgoing.to, outgoing.is_typed) =
                        (Conversation::recipient(&self.account, &outgoing.to.name, false).await?, false);
                    done.job = Job::Send(outgoing.clone());
                }
                let Outgoing { to, text, reply_to, file, .. } = outgoing;
                let name = if to.id == 0 { to.name } else { String::new() };
                let description = file.as_ref().map(|file| file.description.clone());
                let post = chat::Post { conversation: to.id, to: name, text, reply_to, file: description };
                if let Some(file) = file {
                    // If this fails, the message was certainly not sent, so `maybe_sent` stays false.
                    self.account.upload(&file, &post).await?;
                }
                self.execute_line(Action::Post(post), done).await
            }
            Job::Edit { message_id, text, .. } => {
                self.execute_line(Action::Edit(chat::Edit { to: String::new(), message_id, text }), done).await
            }
            Job::Execute(action) => self.execute_line(action, done).await,
            Job::Find(name, _) => {
                let found = Conversation::resolve(&self.account, &name, false).await?;
                done.job = Job::Find(name, found);
                Ok(Reply::Done(chat::Done {}))
            }
            Job::Save { message_id, path } => {
                let path = Some(self.account.save_file(message_id, path.as_deref(), false).await?);
                done.job = Job::Save { message_id, path };
                Ok(Reply::Done(chat::Done {}))
            }
            Job::Query(Query::ListAccounts(chat::ListAccounts { pattern, .. })) => {
                let Account { session, name, .. } = &self.account;
                let accounts = account::list(&self.global, session.client(), Some(session), &pattern, name).await?;
                Ok(Reply::Accounts(chat::Accounts { accounts, ..chat::Accounts::default() }))
            }
            Job::Query(Query::ListHistory(query)) => inbox::history(&self.account, query).await.map(Reply::Messages),
            Job::Query(query) => self.account.query(query).await,
            Job::Mark { shown, urgency } => {
                self.account.mark(self.lineage, shown, None, urgency).await?;
                Ok(Reply::Done(chat::Done {}))
            }
            Job::MarkAll => {
                let count = u32::try_from(self.account.mark_all().await?).unwrap_or(u32::MAX);
                Ok(Reply::Marked(chat::Marked { count, more: false }))
            }
            Job::Read { limit, marked } => {
                let (messages, _) = feed::unread_messages(&self.account, 0, limit + marked).await?;
                Ok(Reply::Messages(chat::Messages { messages, ..Default::default() }))
            }
            Job::Renew { gone, keys } => self.renew(gone, keys, done).await,
            Job::Forget => {
                self.account.store.forget(&self.account.name)?;
                Ok(Reply::LoggedOut(chat::LoggedOut {}))
            }
        }
    }

    /// Executes the request of a typed line.
    async fn execute_line(&mut self, action: Action, done: &mut JobResult) -> Result<Reply> {
        done.maybe_sent = self.alive.elapsed().is_ok_and(|idle| idle < IDLE);
        while !done.maybe_sent {
            match self.account.session.keep_alive().await {
                Ok(_) => done.maybe_sent = true,
                Err(Error::Unavailable { .. }) => {}
                Err(error) => return Err(explain(error, &self.account.name)),
            }
        }
        let (reply, executed) = self.account.execute(action).await?;
        self.alive = SystemTime::now();
        done.executed = Some(executed);
        self.send_deferred_marks().await;
        Ok(reply)
    }

    /// Sends the marks that are saved with the login. If that fails, they stay there.
    async fn send_deferred_marks(&mut self) {
        if !self.account.login.unmarked.is_empty() {
            let _ = self.account.mark(self.lineage, Vec::new(), None, Urgency::Now).await;
        }
    }

    async fn renew(&mut self, gone: SessionId, keys: Option<Keys>, done: &mut JobResult) -> Result<Reply> {
        // The lock is held, so this is the latest saved login, possibly from another process.
        if self.account.session.id() != gone {
            let unread = self.account.unread().await;
            if !unread.as_ref().is_err_and(needs_login) {
                done.renewed = Some(self.account.reader());
                return unread.map(|_| Reply::Done(chat::Done {}));
            }
        }
        let name = self.account.name.clone();
        if keys.is_none() && Device::load(&self.account.store, &name).is_none() {
            return Err(not_logged_in(format!("the login of {name} has ended; run `chat login {name}`")));
        }
        let keys = keys.as_deref().unwrap_or_default();
        let ttl = self.account.session.ttl();
        let (client, store) = (self.account.session.client().clone(), self.account.store.clone());
        let Some(lock) = self.account.lock.take() else { return Err(unexpected()) };
        self.account = log_in(&self.global, &client, &store, lock, &name, keys, ttl).await?;
        self.account.global.deadline = Duration::MAX;
        self.alive = SystemTime::now();
        done.renewed = Some(self.account.reader());
        self.send_deferred_marks().await;
        Ok(Reply::Done(chat::Done {}))
    }
}
