//! Lays out a terminal frame: the current room's messages, the status row, and the input area.

use jiff::{Timestamp, tz::TimeZone};
use replicator_proto::chat::v1::Message;

use super::{
    editor::Draft,
    rooms::{Line, Room, Rooms},
    rows::{cut, rows, width},
};
use crate::output::{BOLD, DIM, INDENT, after_sender, visible};

/// All rows of a terminal, and where its cursor is.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) rows: Vec<String>,
    /// Row and column of the cursor, from 0.
    pub(super) cursor: (usize, usize),
    /// The messages whose first row is among `rows`.
    pub(super) message_ids: Vec<u64>,
    /// The number of rows that the input area and the status row leave for messages.
    pub(super) room_height: usize,
}

/// The contents of a frame, except for the rooms.
pub(super) struct Parts<'a> {
    pub(super) status: &'a str,
    pub(super) prompt: &'a str,
    pub(super) draft: &'a Draft,
    pub(super) size: (usize, usize),
}

/// Lays out a frame, and clamps the current room's scroll offset. Also returns whether the room's first row is visible.
pub(super) fn compose(rooms: &mut Rooms, parts: &Parts<'_>) -> (Frame, bool) {
    let (height, columns) = (parts.size.0.max(3), parts.size.1.max(10));
    let (mut input, (row, column)) = input(parts, columns);
    // The input area may take up to half of the screen, and scrolls to keep the cursor visible.
    let input_max = (height / 2).max(1);
    let first = (row + 1).saturating_sub(input_max);
    input = input.into_iter().skip(first).take(input_max).collect();
    let room_height = height - input.len() - 1;
    let is_lobby = rooms.current().conversation.is_none();
    let (messages, is_top) = messages(rooms.current_mut(), is_lobby, room_height, columns);
    let message_ids = messages.iter().filter_map(|(id, _)| *id).collect();
    // Empty rows go to the top, so that the newest message is next to the input.
    let mut shown = vec![String::new(); room_height - messages.len()];
    shown.extend(messages.into_iter().map(|(_, row)| row));
    shown.push(status(rooms, parts.status, columns));
    let cursor = (shown.len() + row - first, column);
    shown.extend(input);
    (Frame { rows: shown, cursor, message_ids, room_height }, is_top)
}

/// Wraps the prompt and the draft into rows. Also returns the cursor's `(row, column)` within them.
fn input(parts: &Parts<'_>, columns: usize) -> (Vec<String>, (usize, usize)) {
    let shown = |text: &str| text.split('\n').map(visible).collect::<Vec<_>>().join("\n");
    let before = format!("{}{}", parts.prompt, shown(&parts.draft.text[..parts.draft.cursor]));
    let text = format!("{before}{}", shown(&parts.draft.text[parts.draft.cursor..]));
    // Wrap at any character, so that a word doesn't jump to the next row while it is being typed.
    let before = broken(&before, columns);
    let cursor = (before.len() - 1, before.last().map_or(0, |row| width(row)));
    let mut rows = broken(&text, columns);
    if let Some(first) = rows.first_mut()
        && let Some(rest) = first.strip_prefix(parts.prompt)
    {
        *first = format!("{BOLD}{}{BOLD:#}{rest}", parts.prompt);
    }
    (rows, cursor)
}

/// Wraps `text` at exactly `columns`, ignoring words. A full last row is followed by an empty row, for the cursor.
fn broken(text: &str, columns: usize) -> Vec<String> {
    let mut rows = Vec::new();
    for line in text.split('\n') {
        let mut rest = line;
        while width(rest) >= columns {
            let row = cut_anywhere(rest, columns);
            rows.push(row.to_owned());
            rest = &rest[row.len()..];
        }
        rows.push(rest.to_owned());
    }
    rows
}

fn cut_anywhere(text: &str, columns: usize) -> &str {
    use unicode_segmentation::UnicodeSegmentation as _;
    let mut used = 0;
    let end = text.grapheme_indices(true).find(|(at, character)| {
        used += width(character);
        used > columns && *at > 0
    });
    &text[..end.map_or(text.len(), |(at, _)| at)]
}

fn status(rooms: &Rooms, status: &str, columns: usize) -> String {
    let below = match rooms.current().scrolled {
        0 => "",
        _ => "older messages, PgDn goes on · ",
    };
    format!("{DIM}{}{DIM:#}", cut(&format!("{below}{status}"), columns))
}

/// Renders the up to `height` visible rows of `room`, each with the id of the message that it begins. Also returns
/// whether they include the room's first row.
fn messages(room: &mut Room, is_lobby: bool, height: usize, columns: usize) -> (Vec<(Option<u64>, String)>, bool) {
    let wanted = height + room.scrolled;
    let mut found: Vec<Vec<(Option<u64>, String)>> = Vec::new();
    let mut count = 0;
    let mut lines = room.lines.iter().enumerate().rev();
    let mut is_top = true;
    for (at, line) in &mut lines {
        if count >= wanted {
            is_top = false;
            break;
        }
        let shown: Vec<_> = match line {
            Line::Note(text) => rows(text, columns, INDENT).into_iter().map(|row| (None, row)).collect(),
            Line::Message(message, place) => {
                let (day, time) = local_time(message.time_us);
                let text = message_text(message, &time, if is_lobby { place } else { "" });
                let earlier = room.lines[..at].iter().rev().find_map(time_us);
                let is_new_day = earlier.is_none_or(|earlier| local_time(earlier).0 != day);
                let day = is_new_day.then(|| (None, format!("{DIM}{}{DIM:#}", cut(&day, columns))));
                let mut id = Some(message.id);
                day.into_iter().chain(rows(&text, columns, INDENT).into_iter().map(|row| (id.take(), row))).collect()
            }
        };
        count += shown.len();
        found.push(shown);
    }
    room.scrolled = room.scrolled.min(count.saturating_sub(height));
    let mut rows: Vec<_> = found.into_iter().rev().flatten().collect();
    rows.truncate(rows.len() - room.scrolled);
    let first = rows.len().saturating_sub(height);
    (rows.split_off(first), is_top && first == 0)
}

fn time_us(line: &Line) -> Option<i64> {
    match line {
        Line::Message(message, _) => Some(message.time_us),
        Line::Note(_) => None,
    }
}

/// Formats microseconds since 1970 as the day and the time of day in the user's time zone.
fn local_time(time_us: i64) -> (String, String) {
    let time = Timestamp::from_microsecond(time_us).unwrap_or_default().to_zoned_datetime(TimeZone::system());
    (time.strftime("%A, %-d %B %Y").to_string(), time.strftime("%H:%M").to_string())
}

fn message_text(message: &Message, time: &str, place: &str) -> String {
    // In the lobby, append " to CONVERSATION", except for a direct message that the user has received.
    let place =
        if place.is_empty() || place == message.from { String::new() } else { format!(" to {}", visible(place)) };
    let from = visible(&message.from);
    format!("{DIM}{time} #{}{DIM:#} {BOLD}{from}{BOLD:#}{}", message.id, after_sender(message, &place))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::Conversation;

    fn message(id: u64, text: &str) -> Message {
        Message { id, from: "bob".into(), text: text.into(), ..Message::default() }
    }

    fn composed(rooms: &mut Rooms, draft: &Draft, size: (usize, usize)) -> Frame {
        let (mut frame, _) = compose(rooms, &Parts { status: "ann", prompt: "to bob: ", draft, size });
        frame.rows.iter_mut().for_each(|row| *row = anstream::adapter::strip_str(row).to_string());
        frame
    }

    fn rooms(texts: &[&str]) -> Rooms {
        let mut rooms = Rooms::default();
        rooms.open(Some(&Conversation { id: 1, name: "bob".into(), is_group: false }));
        for (text, id) in texts.iter().zip(1..) {
            rooms.current_mut().put(message(id, text), "bob");
        }
        rooms
    }

    #[test]
    fn every_size_shows_the_newest_messages_and_the_draft() {
        let mut rooms = rooms(&["first", "is this long enough for two rows?"]);
        let draft = Draft::new("half a line".into());
        let wide = composed(&mut rooms, &draft, (6, 60));
        let (day, time) = local_time(0);
        let expected = [
            "",
            &day,
            &format!("{time} #1 bob: first"),
            &format!("{time} #2 bob: is this long enough for two rows?"),
            "ann",
        ];
        assert_eq!(wide.rows[..5], expected.map(str::to_owned));
        assert_eq!((&wide.rows[5][..], wide.cursor), ("to bob: half a line", (5, 19)));
        let narrow = composed(&mut rooms, &draft, (6, 16));
        let expected =
            ["    this long", "    enough for", "    two rows?", "ann", "to bob: half a l", "ine"].map(str::to_owned);
        assert_eq!(narrow.rows, expected);
        assert_eq!(narrow.cursor, (5, 3));
    }

    #[test]
    fn cursor_is_in_its_row_of_a_long_text() {
        let mut rooms = rooms(&[]);
        let mut draft = Draft::new("one\n\ttwo\nthree\nfour".into());
        draft.cursor = 8;
        let frame = composed(&mut rooms, &draft, (4, 20));
        assert_eq!(frame.rows, ["", "ann", "to bob: one", "    two"]);
        assert_eq!(frame.cursor, (3, 7));
    }

    #[test]
    fn scrolled_room_ends_at_its_top() {
        let mut rooms = rooms(&["a", "b", "c", "d"]);
        rooms.current_mut().scrolled = 100;
        let frame = composed(&mut rooms, &Draft::default(), (4, 60));
        assert_eq!(rooms.current().scrolled, 3);
        assert!(frame.rows[1].ends_with("#1 bob: a") && frame.rows[2].starts_with("older messages"), "{frame:?}");
    }

    #[test]
    fn lobby_names_conversations() {
        let mut rooms = Rooms::default();
        for (id, name) in [(1, "bob"), (2, "team")] {
            let place = Conversation { id, name: name.into(), is_group: name == "team" };
            rooms.add(&message(id, "hi"), &place);
        }
        let frame = composed(&mut rooms, &Draft::default(), (5, 60));
        assert!(frame.rows[1].ends_with("#1 bob: hi") && frame.rows[2].ends_with("#2 bob to team: hi"), "{frame:?}");
    }
}
