//! Shows the changes from the feed, and marks the messages that were on the screen as read.

use std::ops::Range;

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, Change, ChangeKind, Message, chat_query::Action as Query};
use serde_json::json;
use tokio::time::Instant;

use super::{Talk, rooms::Rooms, unread::Unread};
use crate::{
    conversation::Conversation,
    feed::{Request, has_delivered},
    output,
};

/// Maximum number of recent conversations for which the terminal creates a room (a per-conversation view) in advance.
const ROOMS_MAX: usize = 50;
/// How many messages of a conversation are fetched at once.
pub(super) const PAGE_SIZE: u32 = 100;

impl Talk {
    /// Shows a page of the feed. The arguments are the fields of [`Update::Changes`](crate::feed::Update::Changes).
    pub(super) fn show_changes(
        &mut self,
        page: chat::Changes,
        skipped: Range<u64>,
        listed: Option<Vec<chat::Conversation>>,
    ) -> Result<()> {
        for change in &page.changes {
            self.show_change(change, &Conversation::among(&page.conversations, change.conversation, &change.account))?;
        }
        if let Some(listed) = &listed {
            let left = self.conversations.keys().filter(|id| listed.iter().all(|one| one.id != **id));
            left.copied().collect::<Vec<_>>().into_iter().for_each(|id| self.forget_conversation(id));
            if let Some(rooms) = self.view.rooms() {
                rooms.outdate();
            }
            self.fetch_history(None);
        }
        let mut has_skipped_unread = false;
        for (at, conversation) in listed.unwrap_or(page.conversations).into_iter().enumerate() {
            let place = Conversation::from(&conversation);
            if let Some(rooms) = self.view.rooms().filter(|_| at < ROOMS_MAX) {
                rooms.room(&place);
            }
            // The open conversation may have a new name, or its first message and thus an id.
            if self.partner.as_ref().is_some_and(|partner| partner.is(&place)) {
                self.partner = Some(place);
            }
            let unread = self.unread.entry(conversation.id).or_default();
            // Only a conversation whose last message follows the page can have skipped messages.
            let ids = skipped.start..skipped.end.min(conversation.last.as_ref().map_or(0, |last| last.id + 1));
            if !ids.is_empty() {
                has_skipped_unread |= conversation.unread > 0;
                unread.skip(ids);
            }
            unread.update(&conversation);
            self.conversations.insert(conversation.id, conversation);
        }
        self.update_names();
        if has_skipped_unread {
            self.view.note(
                "",
                json!({}),
                "more is unread: /read shows the next messages, /mark-read marks all as read",
            )?;
        }
        // A terminal's feed has only one page of earlier messages.
        if (!page.more || self.view.is_terminal()) && !std::mem::replace(&mut self.began, true) {
            self.see();
            let json = json!({ "account": self.name, "unread": self.unread_count(), "node": self.node });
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
            (ChangeKind::Deleted, _) => {
                self.unread.entry(change.conversation).and_modify(|unread| unread.remove(change.message_id));
            }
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
        // Only after printing has succeeded: without a terminal, `see` marks all loaded messages.
        if let Some(message) = change.message.as_ref().filter(|_| change.kind() == ChangeKind::New) {
            self.unread.entry(change.conversation).or_default().add(message);
        }
        Ok(())
    }

    /// Drops a conversation that no longer exists. If it is open, the user can still write to the other account.
    fn forget_conversation(&mut self, id: u64) {
        self.unread.remove(&id);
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
        (self.partner, self.conversations, self.unread, self.unmarked, self.places) = Default::default();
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
        self.unread.entry(place.id).or_default().add_history(&page, list.before_id);
        if let Some(rooms) = self.view.rooms() {
            rooms.room(&place).put_history(page, list.before_id);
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

    /// Schedules the marks of the unread messages that have been on the screen, as far as [`Unread`] allows them.
    pub(super) fn see(&mut self) {
        let drawn = self.view.rooms().map(|rooms| {
            rooms.trim();
            std::mem::take(&mut rooms.drawn)
        });
        for (conversation, unread) in &mut self.unread {
            self.unmarked.extend(unread.see(drawn.as_ref()).into_iter().map(|id| (*conversation, id)));
        }
    }

    /// Lists the conversations with unread messages, each with the module's count minus the messages that are being
    /// marked. The conversation that has been unread for the longest time is first, but the silenced ones are last.
    pub(super) fn unread_conversations(&self) -> Vec<(&chat::Conversation, usize)> {
        let marked = |id| self.unread.get(&id).map_or(0, Unread::marked_count);
        let counted =
            self.conversations.values().map(|one| (one, (one.unread as usize).saturating_sub(marked(one.id))));
        let mut found: Vec<_> = counted.filter(|(_, count)| *count > 0).collect();
        found.sort_by_key(|(one, _)| (is_silenced(one), one.read_up_to));
        found
    }

    pub(super) fn unread_count(&self) -> usize {
        self.unread_conversations().iter().map(|(_, count)| count).sum()
    }

    /// Shows and marks up to `limit` of `oldest`, the oldest unread messages, for `/read`.
    pub(super) fn show_unread(&mut self, oldest: Vec<Message>, limit: usize) -> Result<()> {
        // The feed is about to show the messages that it hasn't delivered.
        let is_earlier = |message: &Message| !self.began || has_delivered(&self.next, message.conversation, message.id);
        let mut is_new = |message: &Message| self.unread.entry(message.conversation).or_default().mark(message.id);
        let messages: Vec<_> = oldest.into_iter().filter(|one| is_earlier(one) && is_new(one)).take(limit).collect();
        let listed: Vec<_> = self.conversations.values().cloned().collect();
        for message in &messages {
            self.remember(message, &Conversation::among(&listed, message.conversation, &message.from));
        }
        let (json, text) = output::listing(&messages, &listed, self.unread_count() as u64);
        self.view.show("messages", json, &text)?;
        self.unmarked.extend(messages.iter().map(|message| (message.conversation, message.id)));
        Ok(())
    }
}

/// Whether a conversation is muted, and no unread message in it mentions the user.
pub(super) const fn is_silenced(conversation: &chat::Conversation) -> bool {
    conversation.is_muted && conversation.mentions == 0
}
