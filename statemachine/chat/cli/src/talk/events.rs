//! Handles the feed of the interactive mode: pushed events, notices, and changes of the connection.

use anyhow::Result;
use replicator_client::Cursor;
use replicator_proto::chat::v1::{Message, Presence, chat_push::Event};
use serde_json::json;
use tokio::time::Instant;

use super::{
    Talk,
    commands::{HISTORY, last, unread},
    conversations::{Conversation, Seen},
    feed::FeedEvent,
    worker::Job,
};
use crate::{
    failure::{needs_login, not_logged_in},
    output::{reaction, reaction_json, visible},
};

impl Talk {
    /// Handles an event of the feed.
    ///
    /// # Errors
    /// If the output is closed, or the account was deleted.
    pub(super) fn handle_feed(&mut self, event: FeedEvent) -> Result<()> {
        match event {
            FeedEvent::Subscribed => {
                self.held.get_or_insert_default();
                self.catch_up();
                Ok(())
            }
            FeedEvent::Push(event, cursor) => match &mut self.held {
                Some(held) => {
                    held.push((event, cursor));
                    Ok(())
                }
                None => self.handle_push(event, cursor),
            },
            FeedEvent::Notice(event) => self.handle_notice(event),
            FeedEvent::Missed => {
                self.view.note("missed", json!({}), "events were missed; unread messages are fetched instead")
            }
            FeedEvent::Unread { node, unread } => {
                self.note_node(&node)?;
                // `unread` excludes group messages, so it is the total only if the module doesn't support
                // conversations.
                let is_total = !self.conversations.are_listed;
                if self.began && is_total && self.unmarked.is_empty() && !self.marking && unread != self.unread {
                    self.unread = unread;
                    self.view.show_notice("unread", json!({ "unread": unread }))?;
                }
                Ok(())
            }
            FeedEvent::Lost(why) => self.note_lost_connection(&why),
            FeedEvent::Ended(error) => self.handle_lost_login(error),
        }
    }

    /// Lists the conversations again, and fetches the messages that may have been missed.
    pub(super) fn catch_up(&mut self) {
        self.queue_job(Job::CatchUp(if self.began { unread(self.shown.last()) } else { last(HISTORY) }));
    }

    pub(super) fn handle_push(&mut self, event: Event, cursor: Cursor) -> Result<()> {
        self.cursor = Some(cursor);
        match event {
            Event::Message(message) => {
                if self.shown.is_new(message.id) {
                    self.receive(&message)?;
                }
            }
            Event::Updated(message) => return self.updated(&message),
            Event::Edited(message) => {
                let place = self.place(&message);
                self.view.changed(&message, &place)?;
            }
            Event::Unsent(unsent) => {
                let id = unsent.message_id;
                let is_gone = self.view.terminal().is_some_and(|terminal| terminal.rooms.remove(id));
                if !is_gone && !self.view.is_terminal() {
                    self.view.show(
                        "unsent",
                        json!({ "message_id": id }),
                        &format!("#{id} was deleted by its sender"),
                    )?;
                }
            }
            Event::ConversationChanged(_) => self.catch_up(),
            Event::Reaction(notice) => {
                self.contacts.know(&notice.from);
                self.update_names();
                let shown = self.view.terminal().is_some_and(|terminal| terminal.rooms.react(&notice));
                if !shown {
                    self.view.show("reaction", reaction_json(&notice), &reaction(&notice))?;
                }
            }
            Event::AccountDeleted(_) => {
                self.queue_job(Job::Forget);
                let text = format!("the account {} was deleted", visible(&self.name));
                self.view.note("account_deleted", json!({ "account": self.name }), &text)?;
            }
            Event::LoggedOut(_) => {
                let why = format!("the login of {} was ended, by this account or because it has too many", self.name);
                return self.handle_lost_login(not_logged_in(why));
            }
            Event::Typing(_) | Event::Presence(_) => {} // Notices aren't log events.
        }
        Ok(())
    }

    /// Shows a message that wasn't shown before.
    fn receive(&mut self, message: &Message) -> Result<()> {
        let place = self.place(message);
        if !place.is_group {
            self.contacts.know(&place.name);
            self.update_names();
        }
        self.contacts.stop_typing(&message.from);
        self.remember(message.id, &place);
        let is_own = message.from == self.name && self.view.is_terminal();
        match self.view.message(message, &place, false)? {
            _ if is_own => {}
            true => {
                let seen = self.conversations.see(&place, message.id, false);
                self.seen(seen);
            }
            false => {
                self.conversations.add_unseen(&place, message.id, false);
                if message.mentions.iter().any(|name| *name == self.name || name == "everyone") {
                    self.conversations.add_mention(&place, message.id);
                }
                self.unread += 1;
            }
        }
        Ok(())
    }

    /// Handles an `Updated` event: a changed message, or a new message that was sent to a group or from another of the
    /// user's devices.
    fn updated(&mut self, message: &Message) -> Result<()> {
        let Some(place) = self.conversations.of(message, &self.name) else {
            self.catch_up();
            return Ok(());
        };
        let is_new = match self.view.terminal() {
            Some(terminal) => message.id > terminal.rooms.room(&place).newest(),
            None => self.shown.is_new(message.id),
        };
        match is_new {
            // The user's own messages are shown only at a terminal: a script knows what it has sent.
            true if message.from == self.name && !self.view.is_terminal() => Ok(()),
            true => self.receive(message),
            false => self.view.changed(message, &place),
        }
    }

    /// The conversation that a message belongs to.
    pub(super) fn place(&self, message: &Message) -> Conversation {
        self.conversations.of(message, &self.name).unwrap_or_else(|| Conversation::with(&message.from))
    }

    /// Caches the conversation of message `id`, so that `/reply` and `/edit` work from any conversation.
    pub(super) fn remember(&mut self, id: u64, place: &Conversation) {
        self.places.insert(id, place.clone());
        if self.places.len() > super::PLACES_MAX {
            self.places.pop_first();
        }
    }

    /// Schedules messages that the user has seen to be marked as read.
    pub(super) fn seen(&mut self, seen: Seen) {
        self.unmarked.extend(seen.ids);
        self.read_up_to.extend(seen.up_to);
    }

    fn handle_notice(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Typing(typing) => {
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
            _ => Ok(()), // Log events aren't notices.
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
}
