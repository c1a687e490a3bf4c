//! The text that the user is writing, which may have several lines.

use unicode_segmentation::{GraphemeCursor, UnicodeSegmentation as _};

use super::keyboard::Key;

/// Maximum number of entries in the input history. The history is kept only in memory, because messages are private.
const HISTORY_MAX: usize = 1_000;

/// A text with its cursor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Draft {
    pub(super) text: String,
    /// Byte offset of the cursor in `text`, at a grapheme boundary.
    pub(super) cursor: usize,
}

#[derive(Debug, Default)]
pub(super) struct Editor {
    pub(super) draft: Draft,
    history: Vec<String>,
    /// While browsing the history: how many entries back, and the unfinished draft to restore afterwards.
    recalled: Option<(usize, Draft)>,
    deleted: String,
}

impl Draft {
    pub(super) fn new(text: String) -> Self {
        Self { cursor: text.len(), text }
    }

    pub(super) fn insert(&mut self, text: &str) {
        self.text.insert_str(self.cursor, text);
        self.cursor += text.len();
    }

    fn next(&self) -> usize {
        let next = GraphemeCursor::new(self.cursor, self.text.len(), true).next_boundary(&self.text, 0);
        next.ok().flatten().unwrap_or(self.text.len())
    }

    fn previous(&self) -> usize {
        let previous = GraphemeCursor::new(self.cursor, self.text.len(), true).prev_boundary(&self.text, 0);
        previous.ok().flatten().unwrap_or(0)
    }

    fn word_start(&self) -> usize {
        let before = self.text[..self.cursor].unicode_word_indices().next_back();
        before.map_or(0, |(start, _)| start)
    }

    fn word_end(&self) -> usize {
        let after = self.text[self.cursor..].unicode_word_indices().next();
        after.map_or(self.text.len(), |(start, word)| self.cursor + start + word.len())
    }

    fn line_start(&self) -> usize {
        self.text[..self.cursor].rfind('\n').map_or(0, |end| end + 1)
    }

    fn line_end(&self) -> usize {
        self.text[self.cursor..].find('\n').map_or(self.text.len(), |end| self.cursor + end)
    }

    /// Moves the cursor one line up or down. Returns false if there is no such line.
    fn move_line(&mut self, up: bool) -> bool {
        let start = self.line_start();
        let column = self.text[start..self.cursor].graphemes(true).count();
        let target = match up {
            true if start == 0 => return false,
            true => self.text[..start - 1].rfind('\n').map_or(0, |end| end + 1),
            false if self.line_end() == self.text.len() => return false,
            false => self.line_end() + 1,
        };
        let line = self.text[target..].split('\n').next().unwrap_or_default();
        let offset = line.grapheme_indices(true).nth(column).map_or(line.len(), |(at, _)| at);
        self.cursor = target + offset;
        true
    }
}

impl Editor {
    /// Changes the draft, or moves the cursor. Returns whether the text has changed.
    pub(super) fn edit(&mut self, key: &Key) -> bool {
        let draft = &mut self.draft;
        match key {
            Key::Char(c) => draft.insert(c.encode_utf8(&mut [0; 4])),
            Key::Paste(text) => draft.insert(text),
            Key::NewLine => draft.insert("\n"),
            Key::Backspace => return self.delete(self.draft.previous(), self.draft.cursor, false),
            Key::Delete => return self.delete(self.draft.cursor, self.draft.next(), false),
            Key::DeleteWord => return self.delete(self.draft.word_start(), self.draft.cursor, true),
            Key::DeleteToStart => return self.delete(self.draft.line_start(), self.draft.cursor, true),
            Key::DeleteToEnd => return self.delete(self.draft.cursor, self.draft.line_end(), true),
            Key::Yank => draft.insert(&self.deleted),
            Key::Up if !draft.move_line(true) => return self.recall(1),
            Key::Down if !draft.move_line(false) => return self.recall(-1),
            key => {
                draft.cursor = match key {
                    Key::Left => draft.previous(),
                    Key::Right => draft.next(),
                    Key::WordLeft => draft.word_start(),
                    Key::WordRight => draft.word_end(),
                    Key::Home => draft.line_start(),
                    Key::End => draft.line_end(),
                    _ => draft.cursor,
                };
                return false;
            }
        }
        true
    }

    fn delete(&mut self, from: usize, to: usize, keep: bool) -> bool {
        let deleted: String = self.draft.text.drain(from..to).collect();
        self.draft.cursor = from;
        let changed = !deleted.is_empty();
        if keep && changed {
            self.deleted = deleted;
        }
        changed
    }

    /// Replaces the draft with the history entry that is `step` entries older, or newer if `step` is negative.
    fn recall(&mut self, step: isize) -> bool {
        let (back, newest) = self.recalled.take().unwrap_or_else(|| (0, self.draft.clone()));
        let back = back.saturating_add_signed(step).min(self.history.len());
        if back == 0 {
            self.draft = newest;
        } else {
            self.draft = Draft::new(self.history[self.history.len() - back].clone());
            self.recalled = Some((back, newest));
        }
        true
    }

    /// Takes the finished text, and adds it to the history.
    pub(super) fn finish(&mut self) -> String {
        let text = self.replace(Draft::default()).text;
        self.record(&text);
        text
    }

    fn record(&mut self, text: &str) {
        if !text.is_empty() && self.history.last().is_none_or(|last| last != text) {
            self.history.push(text.to_owned());
            if self.history.len() > HISTORY_MAX {
                self.history.remove(0);
            }
        }
    }

    /// Replaces the draft, and returns the previous draft. A draft that a recalled entry hides goes into the history.
    pub(super) fn replace(&mut self, draft: Draft) -> Draft {
        if let Some((_, hidden)) = self.recalled.take() {
            self.record(&hidden.text);
        }
        std::mem::replace(&mut self.draft, draft)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(editor: &mut Editor, keys: &[Key]) -> String {
        for key in keys {
            editor.edit(key);
        }
        let Draft { text, cursor } = &editor.draft;
        format!("{}|{}", &text[..*cursor], &text[*cursor..])
    }

    #[test]
    fn characters_are_edited_as_people_see_them() {
        let mut editor = Editor::default();
        assert_eq!(edited(&mut editor, &[Key::Paste("e\u{301}👩‍💻名".into()), Key::Left, Key::Left]), "e\u{301}|👩‍💻名");
        assert_eq!(edited(&mut editor, &[Key::Delete]), "e\u{301}|名");
        assert_eq!(edited(&mut editor, &[Key::Backspace]), "|名");
    }

    #[test]
    fn words_and_lines_are_deleted_and_brought_back() {
        let mut editor = Editor::default();
        assert_eq!(edited(&mut editor, &[Key::Paste("one two, three".into()), Key::DeleteWord]), "one two, |");
        assert_eq!(edited(&mut editor, &[Key::WordLeft, Key::Yank]), "one three|two, ");
        assert_eq!(edited(&mut editor, &[Key::DeleteToEnd, Key::NewLine, Key::Char('x')]), "one three\nx|");
        assert_eq!(edited(&mut editor, &[Key::DeleteToStart, Key::Up, Key::End]), "one three|\n");
    }

    #[test]
    fn arrows_move_between_lines_and_then_through_the_history() {
        let mut editor = Editor::default();
        for text in ["first", "second\nline"] {
            editor.replace(Draft::new(text.to_owned()));
            assert_eq!(editor.finish(), text);
        }
        assert_eq!(edited(&mut editor, &[Key::Paste("dra".into()), Key::Up]), "second\nline|");
        assert_eq!(edited(&mut editor, &[Key::Up]), "seco|nd\nline");
        assert_eq!(edited(&mut editor, &[Key::Up, Key::Up]), "first|");
        assert_eq!(edited(&mut editor, &[Key::Down, Key::Down]), "dra|");
        editor.edit(&Key::Up);
        editor.replace(Draft::default());
        assert_eq!(edited(&mut editor, &[Key::Up]), "dra|", "the hidden draft is in the history");
    }
}
