//! Handles the feed's updates in the interactive mode, and changes of the connection and of the login.

use anyhow::Result;
use replicator_proto::chat::v1::{Presence, chat_push::Event};
use serde_json::json;
use tokio::time::Instant;

use super::{
    Connection, Talk, first_page,
    worker::{Job, JobResult},
};
use crate::{
    account::unexpected,
    failure::{is_session_gone, is_unavailable, last_attempt_message, needs_login},
    feed::Update,
    output::visible,
};

impl Talk {
    /// Handles an update of the feed.
    ///
    /// # Errors
    /// If the output is closed.
    pub(super) fn handle_update(&mut self, update: Update) -> Result<()> {
        match update {
            Update::Changes { page, skipped, listed, next } => {
                self.next = next;
                self.show_changes(page, skipped, listed)
            }
            Update::Messages(query, page) => self.show_history(&query, page),
            Update::Notice(event) => self.handle_notice(event),
            Update::Lost(why) => self.note_lost_connection(&why),
            Update::Ended(error) => self.handle_lost_login(error),
        }
    }

    fn handle_notice(&mut self, event: Event) -> Result<()> {
        match event {
            // A group's topic also delivers the user's own typing notices, which are ignored.
            Event::Typing(typing) if typing.from != self.name => {
                self.contacts.start_typing(&typing.from, Instant::now());
                self.view.show_notice("typing", json!({ "from": typing.from }))
            }
            Event::Presence(notice) => {
                let (name, presence) = (&notice.account, notice.presence());
                let is_new =
                    self.contacts.handle_presence(name, presence, notice.asks, &self.live.notices, Instant::now());
                match presence {
                    Presence::Here if is_new => self.show_presence_of(name, "here"),
                    _ => Ok(()),
                }
            }
            Event::AccountDeleted(_) => {
                self.queue_job(Job::Forget);
                let text = format!("the account {} was deleted", visible(&self.name));
                self.view.note("account_deleted", json!({ "account": self.name }), &text)
            }
            _ => Ok(()),
        }
    }

    /// Shows that a contact has come online, or has gone.
    pub(super) fn show_presence_of(&mut self, name: &str, presence: &str) -> Result<()> {
        let json = json!({ "account": name, "presence": presence });
        if self.view.is_terminal() && self.presence_deadline.is_none() {
            let text = format!("{} {}", visible(name), if presence == "here" { "is here" } else { "has gone" });
            return self.view.note("presence", json, &text);
        }
        self.view.show_notice("presence", json)
    }

    /// Records which node has responded, and tells the user about a reconnect or a switch to another node.
    pub(super) fn note_node(&mut self, node: &str) -> Result<()> {
        let before = self.node.replace(node.to_owned());
        let was_disconnected = std::mem::take(&mut self.is_disconnected);
        let json = |state: &str| json!({ "state": state, "node": node });
        match before {
            _ if was_disconnected => {
                self.view.note("connection", json("connected"), &format!("connected again, to {node}"))
            }
            Some(before) if before != node => {
                self.view.note("connection", json("moved"), &format!("the connection moved from {before} to {node}"))
            }
            _ => Ok(()),
        }
    }

    /// Tells the user that no node is reachable, once per outage.
    pub(super) fn note_lost_connection(&mut self, why: &str) -> Result<()> {
        if std::mem::replace(&mut self.is_disconnected, true) {
            return Ok(());
        }
        let json = json!({ "state": "lost", "why": why });
        self.view.note("connection", json, &format!("no server answers, it is tried again; nothing is lost ({why})"))
    }

    /// Starts to log in again if `error` means that the login has ended. Any other error ends the interactive mode.
    pub(super) fn handle_lost_login(&mut self, error: anyhow::Error) -> Result<()> {
        if !needs_login(&error) {
            self.end.get_or_insert(Err(error));
        } else if !self.logged_out {
            self.renew();
        }
        Ok(())
    }

    /// Handles the result of [`Job::Renew`]: switches to the new session and retries waiting jobs, or reports the
    /// failure.
    pub(super) fn renewed(&mut self, done: JobResult) -> Result<()> {
        self.renewing = false;
        match (done.result, done.renewed) {
            (Ok(_), Some(reader)) => {
                let is_restored = reader.session.lineage() != self.live.session.lineage();
                if is_restored {
                    self.forget_everything();
                    self.next = first_page(&mut self.view);
                }
                self.live = Connection::start(&reader, None, self.next.clone(), &self.view);
                self.view.note("login", json!({ "state": "renewed" }), "your login had ended; logged in again")?;
                if is_restored {
                    let text = "the chat was restored from a backup, so later messages are gone; /to NAME goes on";
                    self.view.note("restored", json!({}), text)?;
                }
                for job in self.waiting() {
                    if is_restored {
                        // The job's ids may belong to other conversations and messages now.
                        self.fail_job(&job, &anyhow::anyhow!("the chat was restored"))?;
                    } else {
                        self.queue_line_job(job);
                    }
                }
                Ok(())
            }
            (Ok(_), None) => Err(unexpected()),
            (Err(error), _) if is_unavailable(&error) => {
                self.note_lost_connection(&last_attempt_message(&error))?;
                self.renew();
                Ok(())
            }
            // The new session has ended before it was logged in.
            (Err(error), _) if is_session_gone(&error) => self.handle_lost_login(error),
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
