//! The interactive mode, `chat` without a subcommand, which sends typed lines while it displays new messages.
//!
//! ```text
//! terminal | lines ──input──▶ Talk ──jobs──▶ worker ──▶ session: each request until it has an outcome
//!                    view ◀───┘ ▲▲ ◀──results────┘
//!                               │└─── feed: all changes of the chat, and history
//!                               └──── contacts: typing and presence notices
//! ```
//!
//! [`Talk`] makes all decisions. It first displays a message, and then marks it as read. So if the process is killed in
//! between, the next run displays the message again, like `chat listen`.
//!
//! In a terminal, [`rooms`] keeps a view (a *room*) for each conversation, [`screen`] lays out the frame, and
//! [`terminal`] draws it. A terminal's feed skips to the present after one screen of unread messages, so the start
//! costs the same however much is unread. The module counts the skipped messages, a room loads them with its history,
//! and [`unread`] keeps the marks from passing them. A script has no screen, and gets all unread messages.

mod changes;
mod commands;
mod contacts;
mod editor;
mod events;
mod input;
mod keyboard;
mod login;
mod node;
mod results;
mod rooms;
mod rows;
mod screen;
mod terminal;
mod unread;
mod view;
mod worker;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use anyhow::Result;
use replicator_client::Session;
use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query};
use serde_json::json;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, MissedTickBehavior},
};

use self::{
    changes::is_silenced,
    contacts::{Contacts, Notices},
    unread::Unread,
    view::View,
    worker::{Job, JobResult, Worker},
};
use crate::{
    account::{Account, PAGE, Urgency},
    args::Global,
    conversation::Conversation,
    failure::{not_logged_in, usage},
    feed::{Feed, Reader, unread_after},
    inbox,
    interrupt::{GRACE, Interrupt},
    keys::Keys,
    output::{BOLD, visible},
};

/// Capacity of the worker's job queue. Must exceed `LINES_MAX`, to leave space for background jobs.
const JOBS_MAX: usize = 64;
/// Maximum number of typed lines in flight, in a terminal. Piped input sends one line at a time.
const LINES_MAX: usize = 32;
/// Maximum size of the cache from message id to conversation, which `/reply` and `/edit` use.
const PLACES_MAX: usize = 10_000;
/// Rows that the lobby needs at the start besides those of messages: the greeting, a date and two notes.
const LOBBY_NOTE_ROWS: usize = 4;
/// Interval of the checks for slow responses and presence timeouts.
const TICK: Duration = Duration::from_millis(250);
/// If a request has been in flight for this long, the user is told that it is being retried.
const SLOW: Duration = Duration::from_secs(2);

/// Runs the interactive mode until the user ends it.
///
/// # Errors
/// If there is no login, if it ends and can't be renewed, or if a line of a script failed.
pub(super) async fn talk(global: &Global) -> Result<()> {
    if global.vote {
        return Err(usage("--vote is for single commands, as `chat --vote send NAME TEXT`"));
    }
    let (account, unread, keys) = login::login(global).await?;
    let name = account.name.clone();
    let mut view = View::start(global)?;
    let next = first_page(&mut view);
    // The last messages of the mailbox must not push unread messages off the screen.
    let spare_rows = if view.is_terminal() { u64::from(next.page_size).saturating_sub(unread) } else { u64::MAX };
    let last = (spare_rows > 0).then(|| inbox::last_received(spare_rows.min(commands::HISTORY.into()) as u32));
    let live = Connection::start(&account, last, next.clone(), &view);
    // A killed `chat` may have saved read marks with the login without sending them.
    let marks_due = (!account.login.unmarked.is_empty() && !account.login.unresolved).then(Instant::now);
    // A terminal handles its signals itself, as it must leave raw mode.
    let mut interrupt = (!view.is_terminal()).then(Interrupt::catch).transpose()?;
    let (jobs, mut done) = Worker::start(account, global);
    let mut talk = Talk {
        live,
        view,
        name,
        keys,
        jobs,
        partner: None,
        conversations: BTreeMap::new(),
        next,
        places: BTreeMap::new(),
        contacts: Contacts::default(),
        unread: BTreeMap::new(),
        unmarked: Vec::new(),
        marking: false,
        marks_due,
        renewing: false,
        logged_out: false,
        in_flight: VecDeque::new(),
        slow_reported: false,
        awaiting_login: VecDeque::new(),
        queued_after_login: VecDeque::new(),
        presence_deadline: None,
        node: None,
        is_disconnected: false,
        began: false,
        is_line_requested: false,
        ending: false,
        line_number: 0,
        has_script_failed: false,
        end: None,
    };
    let greeting = format!("You are {BOLD}{}{BOLD:#}; {unread} unread", visible(&talk.name));
    talk.view.show("hello", json!({ "account": talk.name }), &greeting)?;
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while talk.end.is_none() {
        let taken = tokio::select! {
            // Events are shown before the next line is read, as that line may be `/quit`.
            biased;
            () = async { interrupt.as_mut().expect("the branch is enabled").wait().await }, if interrupt.is_some() => break,
            Some(polled) = talk.live.polled.recv() => match polled {
                Ok(node) => talk.note_node(&node),
                Err(why) => talk.note_lost_connection(&why),
            },
            Some(update) = talk.live.feed.updates.recv() => talk.handle_update(update),
            Some(done) = done.recv() => talk.handle_result(done),
            input = talk.view.input(), if talk.is_line_requested || talk.view.is_terminal() => talk.input(input),
            _ = ticks.tick() => talk.tick(),
        };
        if let Err(error) = taken.and_then(|()| talk.reject_jobs_without_login()) {
            talk.end = Some(Err(error));
        }
        talk.advance();
    }
    // In an outage, the last messages stay unread.
    let _ = tokio::time::timeout(GRACE, talk.send_last_marks(&mut done)).await;
    interrupt.into_iter().for_each(Interrupt::obey);
    talk.finish().await
}

/// Returns the query with which a feed begins: for the oldest unread messages, at a terminal as many as the lobby has
/// rows for.
fn first_page(view: &mut View) -> chat::ListChanges {
    let rows = view.terminal().map_or(usize::MAX, |terminal| terminal.room_height().saturating_sub(LOBBY_NOTE_ROWS));
    chat::ListChanges { page_size: rows.clamp(1, PAGE as usize) as u32, ..unread_after(0, None) }
}

/// The background tasks of one session: feed, polls, notices and keep-alive. Dropping the connection ends them, so that
/// late events of an old session are never mistaken for events of a new session.
struct Connection {
    session: Session,
    notices: Notices,
    feed: Feed,
    /// The results of [`node::poll`].
    polled: mpsc::Receiver<Result<String, String>>,
    _polling: JoinSet<()>,
    _alive: replicator_client::KeepAlive,
}

impl Connection {
    /// Spawns the tasks, none of which consumes a sequence number. `first` and `list` are those of [`Feed::start`].
    fn start(account: &Account, first: Option<Query>, list: chat::ListChanges, view: &View) -> Self {
        let (session, (sender, polled), mut polling) = (account.session.clone(), mpsc::channel(1), JoinSet::new());
        polling.spawn(node::poll(session.clone(), sender));
        let (notices, alive) = (Notices::start(session.clone()), session.keep_alive_in_background());
        let feed = Feed::start(account, first, list, if view.is_terminal() { Reader::Terminal } else { Reader::Lines });
        Self { session, notices, feed, polled, _polling: polling, _alive: alive }
    }
}

struct Talk {
    view: View,
    live: Connection,
    jobs: mpsc::Sender<Job>,
    name: String,
    keys: Option<Keys>,
    /// The conversation that typed texts are sent to.
    partner: Option<Conversation>,
    /// The user's conversations, by id.
    conversations: BTreeMap<u64, chat::Conversation>,
    /// The query with which the feed of a new session continues.
    next: chat::ListChanges,
    /// The conversations of the latest messages that were shown or sent, by the messages' ids.
    places: BTreeMap<u64, Conversation>,
    contacts: Contacts,
    /// The unread messages of each conversation, by its id.
    unread: BTreeMap<u64, Unread>,
    /// Messages that were shown and aren't marked as read yet: `(conversation, message id)`.
    unmarked: Vec<(u64, u64)>,
    marking: bool,
    /// When the marks that the worker has deferred must be sent.
    marks_due: Option<Instant>,
    renewing: bool,
    /// Whether the login has ended and couldn't be renewed automatically, so that the user must type `/login`.
    logged_out: bool,
    /// The unfinished jobs for typed lines, oldest first: when each started, and whether it
    /// [holds input](Job::holds_input).
    in_flight: VecDeque<(Instant, bool)>,
    slow_reported: bool,
    /// Jobs that failed because the login had ended. They are repeated after it is renewed.
    awaiting_login: VecDeque<Job>,
    /// Jobs requested after the login had ended. They must run after the jobs in `awaiting_login`.
    queued_after_login: VecDeque<Job>,
    /// When to print the result of `/who`, after contacts have had time to respond.
    presence_deadline: Option<Instant>,
    node: Option<String>,
    is_disconnected: bool,
    /// Whether the feed has listed the conversations, and has shown or skipped the messages from before the start.
    began: bool,
    /// Whether the event loop is ready to accept the next input line.
    is_line_requested: bool,
    /// Whether the user has asked to quit, or a script has failed. The program still waits until all lines are sent.
    ending: bool,
    /// The number of the last input line, from 1.
    line_number: u64,
    has_script_failed: bool,
    /// The result of the interactive mode, once it has ended.
    end: Option<Result<()>>,
}

impl Talk {
    /// Runs after every event: requests the next line, updates the terminal, marks displayed messages as read, and ends
    /// the interactive mode if it is due.
    fn advance(&mut self) {
        let room = if self.view.is_terminal() { LINES_MAX } else { 1 };
        let waiting = self.awaiting_login.len() + self.queued_after_login.len();
        // A script's first line waits for the earlier messages, so that the order of its output is fixed.
        let is_free =
            (self.began || self.view.is_terminal()) && self.presence_deadline.is_none() && !self.is_input_held();
        // While the user is logged out, input is always accepted, for `/login`.
        let ready = self.logged_out || (is_free && self.in_flight.len() + waiting < room);
        if ready && !self.is_line_requested && !self.ending {
            self.is_line_requested = true;
        }
        self.draw();
        self.see();
        self.draw(); // The status row counts fewer unread messages now.
        self.mark();
        let waits = waiting > 0 && !self.logged_out;
        let quiet = self.in_flight.is_empty() && !self.marking && !waits && self.presence_deadline.is_none();
        if self.ending && quiet && self.end.is_none() {
            self.end = Some(Ok(()));
        }
    }

    /// Whether input waits for the result of a job, see [`Job::holds_input`].
    fn is_input_held(&self) -> bool {
        let mut waiting = self.awaiting_login.iter().chain(&self.queued_after_login);
        self.in_flight.iter().any(|(_, holds_input)| *holds_input) || waiting.any(Job::holds_input)
    }

    fn draw(&mut self) {
        let (prompt, status, is_input_held) = (self.prompt(), self.status(), self.is_input_held());
        if let Some(terminal) = self.view.terminal() {
            terminal.update(prompt, self.is_line_requested, is_input_held, status);
        }
    }

    /// The text of the status row.
    fn status(&mut self) -> String {
        let mut status = visible(&self.name);
        if self.began {
            status.push_str(&format!(" · {} unread", self.unread_count()));
        }
        if let Some(node) = &self.node {
            status.push_str(&format!(" · at {node}"));
        }
        if self.is_disconnected {
            status.push_str(" · no server answers, trying again");
        }
        if self.logged_out {
            status.push_str(" · logged out, /login goes on");
        }
        if self.slow_reported {
            status.push_str(&format!(" · {} on the way", self.in_flight.len()));
        }
        for name in self.contacts.typing(Instant::now()) {
            status.push_str(&format!(" · {} is typing…", visible(name)));
        }
        for (place, unread) in self.unread_conversations().into_iter().filter(|(place, _)| !is_silenced(place)) {
            let mention = if place.mentions > 0 { format!(" with @{}", visible(&self.name)) } else { String::new() };
            status.push_str(&format!(" · {unread} by {}{mention}", visible(&place.name)));
        }
        status
    }

    fn prompt(&self) -> String {
        match &self.partner {
            Some(partner) => format!("to {}: ", visible(&partner.name)),
            None => "> ".to_owned(),
        }
    }

    /// Sets the names that the tab key completes.
    fn update_names(&mut self) {
        if let Some(terminal) = self.view.terminal() {
            let groups = self.conversations.values().filter(|place| place.is_group).map(|place| &place.name);
            terminal.names(self.contacts.known().chain(groups));
        }
    }

    /// Queues a job for the worker. The queue shouldn't be full, because `LINES_MAX` bounds the jobs for typed lines
    /// and other jobs are few. If it is, the interactive mode ends with an error.
    fn queue_job(&mut self, job: Job) {
        if self.jobs.try_send(job).is_err() {
            self.end.get_or_insert_with(|| Err(anyhow::anyhow!("this program has lost count of its jobs")));
        }
    }

    /// Queues a job for a typed line. Until an ended login is renewed, the job is deferred, to preserve the order of
    /// lines.
    fn queue_line_job(&mut self, job: Job) {
        let is_any_waiting = !(self.awaiting_login.is_empty() && self.queued_after_login.is_empty());
        if self.renewing || self.logged_out || is_any_waiting {
            self.queued_after_login.push_back(job);
            return;
        }
        self.in_flight.push_back((Instant::now(), job.holds_input()));
        self.queue_job(job);
    }

    /// Queues a job that marks displayed messages as read, unless one is pending.
    fn mark(&mut self) {
        let is_due = self.marks_due.is_some_and(|due| self.ending || due <= Instant::now());
        if !(self.marking || self.renewing || self.logged_out) && (is_due || !self.unmarked.is_empty()) {
            self.marking = true;
            let shown = std::mem::take(&mut self.unmarked);
            let urgency = if is_due || self.ending { Urgency::Now } else { Urgency::Soon };
            self.queue_job(Job::Mark { shown, urgency });
        }
    }

    /// Sends the marks that are left if a signal or an error has ended the interactive mode.
    async fn send_last_marks(&mut self, done: &mut mpsc::Receiver<JobResult>) {
        self.ending = true;
        self.mark();
        while self.marking
            && let Some(result) = done.recv().await
        {
            let _ = self.handle_result(result); // The output may be closed.
            self.mark();
        }
    }

    /// Queues a job to log in again, unless one is already pending.
    fn renew(&mut self) {
        if !self.renewing {
            self.renewing = true;
            self.queue_job(Job::Renew { gone: self.live.session.id(), keys: self.keys.clone() });
        }
    }

    /// While the user is logged out, fails the waiting jobs that would hold up input, and with it `/login`: those that
    /// [hold input](Job::holds_input), and those beyond `LINES_MAX`.
    fn reject_jobs_without_login(&mut self) -> Result<()> {
        if !self.logged_out {
            return Ok(());
        }
        for job in self.waiting() {
            if job.holds_input() || self.awaiting_login.len() == LINES_MAX {
                self.fail_job(&job, &not_logged_in("the login has ended; write /login first"))?;
            } else {
                self.awaiting_login.push_back(job);
            }
        }
        Ok(())
    }

    /// Removes and returns the jobs that wait for a login, in the order of their lines.
    fn waiting(&mut self) -> VecDeque<Job> {
        let mut waiting = std::mem::take(&mut self.awaiting_login);
        waiting.append(&mut self.queued_after_login);
        waiting
    }

    /// Periodic checks: reports slow requests and contacts who went offline, and prints the result of `/who` when it is
    /// due.
    fn tick(&mut self) -> Result<()> {
        let now = Instant::now();
        if !self.slow_reported && self.in_flight.front().is_some_and(|(since, _)| now.duration_since(*since) > SLOW) {
            self.slow_reported = true;
            let json = json!({ "under_way": self.in_flight.len() });
            self.view.note("slow", json, "no answer yet; it is tried again until one comes, and done once")?;
        }
        for name in self.contacts.left(&self.live.notices, now) {
            self.show_presence_of(&name, "gone")?;
        }
        if self.presence_deadline.is_some_and(|at| now >= at) {
            self.presence_deadline = None;
            self.show_presence()?;
        }
        Ok(())
    }

    fn show_presence(&mut self) -> Result<()> {
        let here: Vec<&String> = self.contacts.here().collect();
        let away: Vec<&String> = self.contacts.known().filter(|name| !here.contains(name)).collect();
        let names = |names: &[&String]| match names {
            [] => "nobody".to_owned(),
            names => names.iter().map(|name| visible(name)).collect::<Vec<_>>().join(", "),
        };
        let node = self.node.as_deref().unwrap_or("no server yet");
        let text = format!(
            "{}, {} unread, at {node}. Here: {}. Not here: {}",
            visible(&self.name),
            self.unread_count(),
            names(&here),
            names(&away)
        );
        let json = json!({
            "account": self.name, "unread": self.unread_count(), "node": self.node, "here": here, "not_here": away,
        });
        self.view.show("who", json, &text)
    }

    async fn finish(mut self) -> Result<()> {
        for job in self.waiting() {
            self.fail_job(&job, &not_logged_in("the login has ended"))?;
        }
        if let Some(terminal) = self.view.terminal() {
            terminal.leave();
        }
        self.contacts.leave(&self.live.notices);
        self.live.notices.finish().await;
        match self.end.take() {
            Some(Ok(())) if self.has_script_failed => {
                Err(anyhow::anyhow!("stopped at line {}, which has failed", self.line_number))
            }
            Some(end) => end,
            None => Ok(()),
        }
    }
}
