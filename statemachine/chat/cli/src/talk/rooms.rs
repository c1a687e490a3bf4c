//! The terminal's views: one *room* for each conversation, and the *lobby*, which shows the messages of all
//! conversations.

use std::collections::BTreeSet;

use replicator_proto::chat::v1::{Change, ChangeKind, Message, Messages};

use super::editor::Draft;
use crate::{conversation::Conversation, output::lines_of};

/// Maximum number of lines per room. Above it, the older half is dropped, and fetched again on demand.
const LINES_MAX: usize = 5_000;

/// A line of a room. It may take several rows of the terminal.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Line {
    /// A message, and the name of its conversation.
    Message(Box<Message>, String),
    /// A status message, or the output of a command.
    Note(String),
}

#[derive(Debug, Default)]
pub(super) struct Room {
    /// The conversation that the room shows. None for the lobby.
    pub(super) conversation: Option<Conversation>,
    /// The room's content. *Invariant:* messages are in ascending id order. Notes stay where they were added.
    pub(super) lines: Vec<Line>,
    /// The unfinished text that the user was writing here before opening another room.
    pub(super) draft: Draft,
    /// How far the room is scrolled up: the number of rows below the screen.
    pub(super) scrolled: usize,
    /// `None` until the history is fetched. Then `Some(Some(id))` if older messages exist before `id`, or else
    /// `Some(None)`.
    pub(super) history: Option<Option<u64>>,
}

/// All rooms, in the order in which they were opened. The first one is the lobby.
#[derive(Debug)]
pub(super) struct Rooms {
    rooms: Vec<Room>,
    current: usize,
    /// Ids of the messages that have been on the screen since the event loop last emptied this set.
    pub(super) drawn: BTreeSet<u64>,
}

impl Room {
    /// Inserts `message` in id order, or replaces the message with the same id. `place` is its conversation's name.
    /// Returns true if the message is new.
    pub(super) fn put(&mut self, message: Message, place: &str) -> bool {
        let later =
            self.lines.iter().rposition(|line| matches!(line, Line::Message(there, _) if there.id <= message.id));
        let at = match later {
            Some(at) => match &mut self.lines[at] {
                Line::Message(there, _) if there.id == message.id => {
                    **there = message;
                    return false;
                }
                _ => at + 1,
            },
            // The message is older than all others: it goes before them, but after the notes at the top.
            None => self.lines.iter().position(|line| matches!(line, Line::Message(..))).unwrap_or(self.lines.len()),
        };
        // The newest message goes below all notes, such as the results of commands.
        let is_newest = !self.lines[at..].iter().any(|line| matches!(line, Line::Message(..)));
        let at = if is_newest { self.lines.len() } else { at };
        self.lines.insert(at, Line::Message(Box::new(message), place.to_owned()));
        true
    }

    pub(super) fn note(&mut self, text: String) {
        self.lines.push(Line::Note(text));
    }

    /// Adds those of `notes` that aren't among the room's last lines.
    pub(super) fn repeat_notes(&mut self, notes: &[String]) {
        let own = self.lines.iter().rev().take_while(|line| matches!(line, Line::Note(_))).take(notes.len());
        let mut missing: Vec<Line> = notes.iter().cloned().map(Line::Note).collect();
        own.for_each(|line| missing.retain(|note| note != line));
        self.lines.extend(missing);
    }

    /// Drops the older half of the lines if there are too many.
    fn trim(&mut self) {
        if self.lines.len() > LINES_MAX {
            self.lines.drain(..self.lines.len() - LINES_MAX / 2);
            let first = self.messages().next().map(|message| message.id);
            self.history = self.history.map(|_| first);
        }
    }

    fn messages(&self) -> impl DoubleEndedIterator<Item = &Message> {
        self.lines.iter().filter_map(|line| match line {
            Line::Message(message, _) => Some(&**message),
            Line::Note(_) => None,
        })
    }

    /// Adds the page of the history before `before_id`, or the newest page if that is 0.
    pub(super) fn put_history(&mut self, page: Messages, before_id: u64) {
        if before_id == 0 {
            // The other messages may be outdated, or have gaps. The feed delivers those after the page.
            let is_kept = |id| page.messages.binary_search_by_key(&id, |message| message.id).is_ok();
            self.lines.retain(|line| !matches!(line, Line::Message(message, _) if !is_kept(message.id)));
        } else if self.history != Some(Some(before_id)) {
            return;
        }
        let place = self.conversation.clone().unwrap_or_default().name;
        for message in page.messages {
            self.put(message, &place);
        }
        self.history = Some(page.more.then_some(page.next_id));
    }

    fn has(&self, id: u64) -> bool {
        self.messages().rev().find(|message| message.id <= id).is_some_and(|message| message.id == id)
    }

    fn remove(&mut self, id: u64) -> bool {
        let before = self.lines.len();
        self.lines.retain(|line| !matches!(line, Line::Message(message, _) if message.id == id));
        self.lines.len() < before
    }

    fn is(&self, conversation: &Conversation) -> bool {
        self.conversation.as_ref().is_some_and(|own| own.is(conversation))
    }
}

impl Default for Rooms {
    fn default() -> Self {
        Self { rooms: vec![Room::default()], current: 0, drawn: BTreeSet::new() }
    }
}

impl Rooms {
    pub(super) fn current(&self) -> &Room {
        &self.rooms[self.current]
    }

    pub(super) fn current_mut(&mut self) -> &mut Room {
        &mut self.rooms[self.current]
    }

    /// Returns the room of a conversation, and creates it in the background if there is none. Updates the
    /// conversation's name.
    pub(super) fn room(&mut self, conversation: &Conversation) -> &mut Room {
        let at = self.rooms.iter().position(|room| room.is(conversation)).unwrap_or_else(|| {
            self.rooms.push(Room { conversation: Some(conversation.clone()), ..Room::default() });
            self.rooms.len() - 1
        });
        let room = &mut self.rooms[at];
        if conversation.id != 0 && !conversation.name.is_empty() {
            room.conversation = Some(conversation.clone());
        }
        room
    }

    /// Adds a message to its conversation's room and to the lobby.
    pub(super) fn add(&mut self, message: &Message, place: &Conversation) {
        self.room(place).put(message.clone(), &place.name);
        self.rooms[0].put(message.clone(), &place.name);
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.rooms.iter().any(|room| room.has(id))
    }

    /// Applies a change of a message. Returns false if no room has the message.
    pub(super) fn apply(&mut self, change: &Change, place: &Conversation) -> bool {
        if let (ChangeKind::New, Some(message)) = (change.kind(), &change.message) {
            self.add(message, place);
            return true;
        }
        let mut is_there = false;
        for room in self.rooms.iter_mut().filter(|room| room.has(change.message_id)) {
            is_there = true;
            match &change.message {
                Some(message) => drop(room.put(message.clone(), &place.name)),
                None => drop(change.kind() == ChangeKind::Deleted && room.remove(change.message_id)),
            }
        }
        is_there
    }

    /// Makes each room fetch its history again when it is opened.
    pub(super) fn outdate(&mut self) {
        self.rooms.iter_mut().for_each(|room| room.history = None);
    }

    /// Bounds the size of all rooms, except of the one on the screen while the user has scrolled up in it.
    pub(super) fn trim(&mut self) {
        let rooms = self.rooms.iter_mut().enumerate();
        rooms.filter(|(at, room)| *at != self.current || room.scrolled == 0).for_each(|(_, room)| room.trim());
    }

    /// Shows a conversation, or the lobby.
    pub(super) fn open(&mut self, conversation: Option<&Conversation>) {
        self.current = conversation.map_or(0, |conversation| {
            self.room(conversation);
            self.rooms.iter().position(|room| room.is(conversation)).unwrap_or_default()
        });
    }

    /// Removes the room of conversation `id`, which the user no longer has. The draft for another account moves to a new
    /// room, because the user can still send it. The draft for a group becomes a note in the lobby.
    pub(super) fn close(&mut self, id: u64) {
        if let Some(at) = self.rooms.iter().position(|room| room.conversation.as_ref().is_some_and(|own| own.id == id))
        {
            let room = self.rooms.remove(at);
            self.current = if self.current == at { 0 } else { self.current - usize::from(self.current > at) };
            match room.conversation.as_ref().filter(|own| !own.is_group && !room.draft.text.is_empty()) {
                Some(own) => {
                    let conversation = Some(Conversation::with(&own.name));
                    self.rooms.push(Room { conversation, draft: room.draft, ..Room::default() });
                }
                None => self.note_unsent(&room),
            }
        }
    }

    /// Empties the lobby, and removes all other rooms. Their drafts become notes.
    pub(super) fn reset(&mut self) {
        std::mem::take(self).rooms.iter().for_each(|room| self.note_unsent(room));
    }

    fn note_unsent(&mut self, room: &Room) {
        if !room.draft.text.is_empty() {
            self.rooms[0].note(format!("not sent, as its conversation was closed: {}", lines_of(&room.draft.text)));
        }
    }

    /// Shows the next or the previous room. After the last room comes the lobby.
    pub(super) fn step(&mut self, forward: bool) {
        let step = if forward { 1 } else { self.rooms.len() - 1 };
        self.current = (self.current + step) % self.rooms.len();
    }

    pub(super) fn show(&mut self, at: usize) {
        self.current = at.min(self.rooms.len() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(id: u64, name: &str) -> Conversation {
        Conversation { id, name: name.to_owned(), is_group: false }
    }

    fn message(id: u64, text: &str) -> Message {
        Message { id, text: text.to_owned(), ..Message::default() }
    }

    fn texts(room: &Room) -> String {
        let text = |line: &Line| match line {
            Line::Message(message, _) => message.text.clone(),
            Line::Note(text) => text.clone(),
        };
        room.lines.iter().map(text).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn messages_are_in_order_and_replaced_when_they_change() {
        let mut room = Room::default();
        for (id, text) in [(5, "e"), (7, "g")] {
            assert!(room.put(message(id, text), "bob"));
        }
        room.note("note".to_owned());
        // Adds messages before and between the others, replaces one, and adds a newer one.
        assert!(room.put(message(3, "c"), "bob"));
        assert!(room.put(message(6, "f"), "bob"));
        assert!(!room.put(message(5, "E"), "bob"));
        assert!(room.put(message(9, "i"), "bob"));
        assert_eq!(texts(&room), "c E f g note i");
        assert!(room.remove(6));
        assert_eq!(texts(&room), "c E g note i");
    }

    #[test]
    fn rooms_are_found_by_id_and_learn_their_names() {
        let mut rooms = Rooms::default();
        rooms.room(&with(0, "bob")).note("hi".to_owned());
        rooms.open(Some(&with(7, "bob")));
        assert_eq!((texts(rooms.current()), rooms.rooms.len()), ("hi".to_owned(), 2));
        rooms.open(Some(&with(7, "robert")));
        assert_eq!(rooms.current().conversation, Some(with(7, "robert")));
        rooms.room(&with(8, "bob"));
        assert_eq!(rooms.rooms.len(), 3, "another account has taken the name");
        rooms.close(7);
        assert!(rooms.current().conversation.is_none());
    }

    #[test]
    fn note_is_repeated_unless_the_room_ends_with_it() {
        let (mut room, notes) = (Room::default(), ["error".to_owned()]);
        room.repeat_notes(&notes);
        room.repeat_notes(&notes);
        room.put(message(1, "a"), "bob");
        room.repeat_notes(&notes);
        assert_eq!(texts(&room), "error a error");
    }

    #[test]
    fn drafts_of_closed_rooms_are_shown_in_the_lobby() {
        let mut rooms = Rooms::default();
        rooms.room(&Conversation { is_group: true, ..with(1, "team") }).draft = Draft::new("for all".to_owned());
        rooms.room(&with(2, "bob")).draft = Draft::new("for bob".to_owned());
        rooms.close(1);
        assert!(texts(rooms.current()).ends_with(": for all"));
        rooms.reset();
        assert!(texts(rooms.current()).ends_with(": for bob"));
    }

    #[test]
    fn next_room_after_the_last_is_the_lobby() {
        let mut rooms = Rooms::default();
        rooms.room(&with(1, "a"));
        rooms.room(&with(2, "b"));
        let mut go = |forward| {
            rooms.step(forward);
            rooms.current().conversation.as_ref().map_or(0, |own| own.id)
        };
        assert_eq!([go(true), go(true), go(true), go(false), go(false)], [1, 2, 0, 2, 1]);
    }
}
