//! Shows the changes from the feed, and marks the messages that were on the screen as read.

use std::collections::BTreeSet;

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, Change, ChangeKind, Message, chat_query::Action as Query};
use serde_json::json;
use tokio::time::Instant;

use super::{Talk, rooms::Rooms};
use crate::{conversation::Conversation, feed::Request, output};

/// Maximum number of recent conversations for which the terminal creates a room (a per-conversation view) in advance.
const ROOMS_MAX: usize = 50;
/// How many messages of a conversation are fetched at once.
pub(super) const PAGE_SIZE: u32 = 100;

impl Talk {
    /// Shows a page of the feed. `listed` are all conversations, after a gap.
    pub(super) fn show_changes(&mut self, page: chat::Changes, listed: Option<Vec<chat::Conversation>>) -> Result<()> {
        self.is_paging |= page.more;
        for change in &page.changes {
            self.show_change(change, &Conversation::among(&page.conversations, change.conversation, &change.account))?;
        }
        self.see();
        self.is_paging = page.more;
        self.live.is_caught_up |= !page.more;
        if let Some(listed) = &listed {
            let left = self.conversations.keys().filter(|id| listed.iter().all(|one| one.id != **id));
            left.copied().collect::<Vec<_>>().into_iter().for_each(|id| self.forget_conversation(id));
            if let Some(rooms) = self.view.rooms() {
                rooms.outdate();
            }
            self.fetch_history(None);
        }
        for (at, conversation) in listed.unwrap_or(page.conversations).into_iter().enumerate() {
            let place = Conversation::from(&conversation);
            if let Some(rooms) = self.view.rooms().filter(|_| at < ROOMS_MAX) {
                rooms.room(&place);
            }
            // The open conversation may have a new name, or its first message and thus an id.
            if self.partner.as_ref().is_some_and(|partner| partner.is(&place)) {
                self.partner = Some(place);
            }
            // The user may have read these messages on another device.
            self.unseen.retain(|id, (place, _)| place.id != conversation.id || *id > conversation.read_up_to);
            self.conversations.insert(conversation.id, conversation);
        }
        self.update_names();
        if !page.more && !std::mem::replace(&mut self.began, true) {
            let json = json!({ "account": self.name, "unread": self.unseen.len(), "node": self.node });
            self.view.note("ready", json, "/to NAME chooses whom you talk with; /help shows what there is")?;
            self.contacts.ask(&self.live.notices, Instant::now());
        }
        Ok(())
    }

    fn show_change(&mut self, change: &Change, place: &Conversation) -> Result<()> {
        match (change.kind(), &change.message) {
            (ChangeKind::New, Some(message)) => {
                self.contacts.stop_typing(&message.from);
                self.remember(message, place);
            }
            (_, Some(message)) => drop(self.unseen.entry(message.id).and_modify(|unseen| unseen.1 = message.clone())),
            (ChangeKind::Deleted, _) => drop(self.unseen.remove(&change.message_id)),
            (ChangeKind::Left, _) => self.forget_conversation(change.conversation),
            _ => {}
        }
        let is_applied = self.view.rooms().is_some_and(|rooms| rooms.apply(change, place));
        // A terminal prints a line only for a reaction to a message that it hasn't loaded.
        let is_printed = !self.view.is_terminal() || (!is_applied && change.kind() == ChangeKind::Reacted);
        match output::change(change, place, &self.name).filter(|_| is_printed) {
            Some((event @ "message", mut json, text)) => {
                json["history"] = (!self.began).into();
                let is_marked = !self.began && json["unread"] == true;
                self.view.show(event, json, &format!("{text}{}", if is_marked { " *" } else { "" }))?;
            }
            Some((event, json, text)) => self.view.show(event, json, &text)?,
            None => {}
        }
        // Only after printing has succeeded: without a terminal, `see` marks all of `unseen`.
        if let Some(message) = change.message.as_ref().filter(|one| one.unread && change.kind() == ChangeKind::New) {
            self.unseen.insert(message.id, (place.clone(), message.clone()));
        }
        Ok(())
    }

    /// Drops a conversation that no longer exists. If it is open, the user can still write to the other account.
    fn forget_conversation(&mut self, id: u64) {
        self.unseen.retain(|_, (place, _)| place.id != id);
        self.conversations.remove(&id);
        if let Some(partner) = self.partner.take_if(|partner| partner.id == id) {
            self.partner = (!partner.is_group).then(|| Conversation::with(&partner.name));
        }
        if let Some(terminal) = self.view.terminal() {
            terminal.change_room(|rooms| {
                rooms.close(id);
                rooms.open(self.partner.as_ref());
            });
        }
    }

    /// Drops all that has ids, which a restored cluster uses again.
    pub(super) fn forget_everything(&mut self) {
        (self.partner, self.conversations, self.unseen, self.unmarked, self.places) = Default::default();
        if let Some(terminal) = self.view.terminal() {
            terminal.change_room(Rooms::reset);
        }
    }

    /// Shows a page of a conversation's history, or the last messages of the mailbox with which the lobby begins.
    pub(super) fn show_history(&mut self, query: &Query, page: chat::Messages) -> Result<()> {
        let Query::ListHistory(list) = query else {
            // Unread messages come with the feed.
            return page.messages.into_iter().filter(|message| !message.unread).try_for_each(|message| {
                let place = Conversation { id: message.conversation, ..Conversation::with(&message.from) };
                self.show_change(&crate::feed::change(ChangeKind::New, message), &place)
            });
        };
        let Some(place) = self.conversations.get(&list.conversation).map(Conversation::from) else { return Ok(()) };
        page.messages.iter().for_each(|message| self.remember(message, &place));
        if let Some(rooms) = self.view.rooms() {
            let is_unseen = |id| self.unseen.contains_key(&id);
            rooms.room(&place).put_history(page, list.before_id, is_unseen);
        }
        Ok(())
    }

    /// Fetches the messages before `before_id` for the room on the screen. Without `before_id`, fetches its newest
    /// messages unless it has them.
    pub(super) fn fetch_history(&mut self, before_id: Option<u64>) {
        let Some(room) = self.view.rooms().map(|rooms| rooms.current()) else { return };
        if let Some(place) = room.conversation.as_ref().filter(|place| place.id != 0)
            && (before_id.is_some() || room.history.is_none())
        {
            let (conversation, before_id) = (place.id, before_id.unwrap_or(0));
            let list = chat::ListHistory { conversation, before_id, page_size: PAGE_SIZE, ..Default::default() };
            self.live.feed.request(Request::Messages(Query::ListHistory(list)));
        }
    }

    /// Caches the conversation of `message`, so that `/reply` and `/edit` work from any conversation.
    pub(super) fn remember(&mut self, message: &chat::Message, place: &Conversation) {
        if !place.is_group {
            self.contacts.know(&place.name);
        }
        self.places.insert(message.id, place.clone());
        if self.places.len() > super::PLACES_MAX {
            self.places.pop_first();
        }
    }

    /// Schedules the unseen messages that have been on the screen to be marked as read. A mark covers all earlier
    /// messages of its conversation, so it stops before the first one that wasn't drawn.
    pub(super) fn see(&mut self) {
        let mut rooms = self.view.rooms();
        if let Some(rooms) = rooms.as_mut().filter(|_| self.is_paging) {
            rooms.drawn.clear(); // The next page replaces the screen at once.
        }
        let mut stopped = BTreeSet::new();
        self.unseen.retain(|id, (_, Message { conversation, .. })| {
            if rooms.as_ref().is_some_and(|rooms| !rooms.drawn.contains(id)) {
                stopped.insert(*conversation);
            }
            self.unmarked.extend((!stopped.contains(conversation)).then_some((*conversation, *id)));
            stopped.contains(conversation)
        });
        if let Some(rooms) = rooms {
            rooms.drawn.retain(|id| self.unseen.contains_key(id));
            rooms.trim(self.unseen.keys().next().copied().unwrap_or(u64::MAX));
        }
    }

    /// Lists the conversations with unseen messages, oldest first, each with their number and whether one mentions the
    /// user.
    pub(super) fn unseen_conversations(&self) -> Vec<(&Conversation, usize, bool)> {
        let mut found: Vec<(&Conversation, usize, bool)> = Vec::new();
        for (place, message) in self.unseen.values() {
            let is_mentioned = message.mentions.iter().any(|name| *name == self.name || name == "everyone");
            match found.iter_mut().find(|(known, ..)| known.is(place)) {
                Some(known) => *known = (place, known.1 + 1, known.2 || is_mentioned),
                None => found.push((place, 1, is_mentioned)),
            }
        }
        found
    }

    /// Shows up to `limit` of the oldest unseen messages, for `/read`.
    pub(super) fn read_unseen(&mut self, limit: u32) -> Result<()> {
        let read = (0..limit).map_while(|_| self.unseen.pop_first());
        let messages: Vec<_> = read.map(|(_, (_, message))| message).collect();
        self.unmarked.extend(messages.iter().map(|message| (message.conversation, message.id)));
        let listed: Vec<_> = self.conversations.values().cloned().collect();
        let (json, text) = output::listing(&messages, &listed, self.unseen.len() as u64);
        self.view.show("messages", json, &text)
    }
}
