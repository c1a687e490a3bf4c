//! Handles what the interactive mode fetches in the background: conversations, their history, and messages that were
//! missed.

use anyhow::Result;
use replicator_proto::chat::v1 as chat;
use serde_json::json;
use tokio::time::Instant;

use super::{
    Connection, Talk,
    conversations::Conversation,
    worker::{Job, JobResult},
};
use crate::{
    account::{Reply, unexpected},
    failure::{is_unavailable, last_attempt_message, needs_login},
    output::{BOLD, visible},
};

/// Maximum number of recent conversations for which the terminal creates a room (a per-conversation view) in advance.
const ROOMS_MAX: usize = 50;

impl Talk {
    /// Shows the fetched messages, and then the events that were held back meanwhile.
    pub(super) fn handle_catch_up(&mut self, done: JobResult) -> Result<()> {
        let fetched = match done.result {
            Ok(Reply::Messages(fetched)) => fetched,
            Ok(_) => return Err(unexpected()),
            Err(error) => return self.fetch_again(error, done.job),
        };
        if let Some(listed) = done.conversations {
            self.conversations.update(&listed);
            // The open conversation may have been renamed.
            let partner =
                self.partner.as_ref().and_then(|partner| self.conversations.places().find(|place| place.is(partner)));
            if let Some(partner) = partner.cloned() {
                self.partner = Some(partner);
            }
            let topics = self.conversations.topics();
            if topics != self.topics {
                // Resubscribe with the new topics. Once subscribed, another catch-up fetches the messages sent in
                // between.
                self.live = Connection::start(self.live.session.clone(), &self.name, &topics);
                self.topics = topics;
                self.held.get_or_insert_default();
                return Ok(());
            }
            self.update_rooms(&listed);
        }
        let first = !std::mem::replace(&mut self.began, true);
        self.show_fetched(&fetched, first)?;
        for (event, cursor) in self.held.take().unwrap_or_default() {
            self.handle_push(event, cursor)?;
        }
        Ok(())
    }

    fn show_fetched(&mut self, fetched: &chat::Messages, first: bool) -> Result<()> {
        let total = match self.conversations.are_listed {
            true => self.conversations.unread().map(|(_, unread)| unread).sum(),
            false => fetched.unread,
        };
        let is_unread = |talk: &Self, message: &chat::Message| match talk.conversations.are_listed {
            true => talk.conversations.is_unread(message),
            false => message.unread,
        };
        let shown = fetched.messages.iter().filter(|message| is_unread(self, message)).count() as u64;
        self.unread = total;
        if first {
            self.view.show("hello", json!({ "account": self.name }), &self.greeting())?;
        }
        self.unread = total.saturating_sub(shown);
        if first && self.unread > 0 {
            self.first = fetched.messages.first().map_or(0, |message| message.id);
        }
        for message in &fetched.messages {
            let place = self.place(message);
            self.contacts.know(&message.from);
            self.remember(message.id, &place);
            // A fetched message may have been pushed and shown before the connection was lost.
            if !first && !self.shown.is_new(message.id) {
                continue;
            }
            let is_unread = message.unread || is_unread(self, message);
            let is_seen = self.view.message(message, &place, first)?;
            if is_unread && is_seen {
                let seen = self.conversations.see(&place, message.id, true);
                self.seen(seen);
            } else if is_unread {
                self.conversations.add_unseen(&place, message.id, true);
            }
        }
        if let Some(last) = fetched.messages.last() {
            self.shown.begin(last.id);
        }
        self.update_names();
        if first {
            let json = json!({ "account": self.name, "unread": self.unread, "node": self.node });
            let text = match self.unread {
                0 => "/to NAME chooses whom you talk with; /help shows what there is".to_owned(),
                unread => format!("{unread} older unread; /read shows them, /help what else there is"),
            };
            self.view.note("ready", json, &text)?;
            self.contacts.ask(&self.live.notices, Instant::now());
        }
        Ok(())
    }

    /// In a terminal, creates a room for each of the `ROOMS_MAX` most recent conversations. Clears rooms that have
    /// missed messages, so that their history is fetched again.
    fn update_rooms(&mut self, listed: &[chat::Conversation]) {
        let Some(terminal) = self.view.terminal() else { return };
        for conversation in listed.iter().take(ROOMS_MAX) {
            let room = terminal.rooms.room(&Conversation::from(conversation));
            let last = conversation.last.as_ref().map_or(0, |message| message.id);
            if room.history.is_some() && last > room.newest() {
                room.forget();
            }
        }
        self.fetch_history();
    }

    fn fetch_again(&mut self, error: anyhow::Error, job: Job) -> Result<()> {
        if needs_login(&error) {
            return self.handle_lost_login(error);
        }
        if is_unavailable(&error) {
            self.note_lost_connection(&last_attempt_message(&error))?;
            self.queue_job(job);
            return Ok(());
        }
        Err(error)
    }

    /// Adds a fetched page of history to its conversation's room.
    pub(super) fn handle_history(&mut self, done: JobResult) -> Result<()> {
        let (place, page) = match (done.job, done.result) {
            (Job::History(place, _), Ok(Reply::Messages(page))) => (place, page),
            (job, Err(error)) => return self.fetch_again(error, job),
            _ => return Err(unexpected()),
        };
        for message in &page.messages {
            self.remember(message.id, &place);
        }
        let Some(terminal) = self.view.terminal() else { return Ok(()) };
        let room = terminal.rooms.room(&place);
        room.put_history(page.messages, &place.name, page.more.then_some(page.next_id));
        if terminal.rooms.is_open(&place) {
            self.fetch_history(); // The room has its history now, so this only marks it as read.
        }
        Ok(())
    }

    fn greeting(&self) -> String {
        format!("You are {BOLD}{}{BOLD:#}; {} unread", visible(&self.name), self.unread)
    }

    /// Handles the result of [`Job::Renew`]: switches to the new session and retries waiting jobs, or reports the
    /// failure.
    pub(super) fn renewed(&mut self, done: JobResult) -> Result<()> {
        self.renewing = false;
        match (done.result, done.renewed) {
            (Ok(_), Some(session)) => {
                self.held.get_or_insert_default();
                self.live = Connection::start(session, &self.name, &self.topics);
                self.view.note("login", json!({ "state": "renewed" }), "your login had ended; logged in again")?;
                for job in self.waiting() {
                    self.queue_line_job(job);
                }
                Ok(())
            }
            (Ok(_), None) => Err(unexpected()),
            (Err(error), _) if is_unavailable(&error) => {
                self.note_lost_connection(&last_attempt_message(&error))?;
                self.renew();
                Ok(())
            }
            (Err(error), _) if self.view.is_terminal() && !self.ending => {
                self.logged_out = true;
                if !needs_login(&error) {
                    return self.view.failed("not logged in", &error);
                }
                let json = json!({ "state": "ended" });
                self.view.note("login", json, "your login has ended; /login asks for the password and goes on")
            }
            (Err(error), _) => {
                self.end.get_or_insert(Err(error));
                Ok(())
            }
        }
    }
}
