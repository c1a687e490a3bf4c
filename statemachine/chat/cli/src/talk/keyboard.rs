//! Decodes raw terminal input into keys.

/// The action of a key or a key combination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Key {
    Char(char),
    /// Text from a bracketed paste, with line endings normalized to `\n`.
    Paste(String),
    Enter,
    /// Begins another line of the same text: Alt-Enter, Shift-Enter or Ctrl-J.
    NewLine,
    Tab,
    Backspace,
    Delete,
    DeleteWord,
    DeleteToStart,
    DeleteToEnd,
    /// Inserts what was deleted last.
    Yank,
    Left,
    Right,
    WordLeft,
    WordRight,
    Up,
    Down,
    Home,
    End,
    PageUp,
    PageDown,
    /// Opens the previous room. `NextRoom` opens the next one.
    PreviousRoom,
    NextRoom,
    /// Opens the next conversation with unread messages.
    UnreadRoom,
    /// Opens the room with this number. 0 is the lobby, which shows all conversations.
    Room(usize),
    /// Ctrl-C.
    Clear,
    /// Ctrl-D.
    EndOfInput,
    /// Ctrl-L.
    Redraw,
    /// Ctrl-Z.
    Suspend,
}

const PASTE_BEGIN: &[u8] = b"\x1b[200~";
const PASTE_END: &[u8] = b"\x1b[201~";

/// Incremental key decoder. Buffers an incomplete escape sequence or UTF-8 character until the rest arrives.
#[derive(Debug, Default)]
pub(super) struct Keyboard {
    pending: Vec<u8>,
}

impl Keyboard {
    /// Decodes the next bytes. A key may be split between two calls.
    pub(super) fn keys(&mut self, bytes: &[u8]) -> Vec<Key> {
        self.pending.extend(bytes);
        let (mut keys, mut rest) = (Vec::new(), &self.pending[..]);
        while let Some((key, length)) = first(rest) {
            keys.extend(key);
            rest = &rest[length..];
        }
        self.pending = rest.to_vec();
        keys
    }
}

/// Decodes the first key in `bytes`, and returns it with its length in bytes. The key is `None` if it is unbound.
/// Returns `None` if the input is incomplete.
fn first(bytes: &[u8]) -> Option<(Option<Key>, usize)> {
    if bytes.starts_with(PASTE_BEGIN) {
        let length = bytes.windows(PASTE_END.len()).position(|at| at == PASTE_END)?;
        let text = String::from_utf8_lossy(&bytes[PASTE_BEGIN.len()..length]);
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        return Some((Some(Key::Paste(text)), length + PASTE_END.len()));
    }
    match *bytes.first()? {
        b'\x1b' => escaped(bytes),
        control @ (0..0x20 | 0x7f) => Some((controlled(control), 1)),
        start => {
            let length = match start {
                0..0x80 => 1,
                0xc0..0xe0 => 2,
                0xe0..0xf0 => 3,
                _ => 4,
            };
            match std::str::from_utf8(&bytes[..length.min(bytes.len())]) {
                Ok(text) => Some((text.chars().next().map(Key::Char), length)),
                Err(error) if error.error_len().is_none() => None,
                Err(_) => Some((None, 1)),
            }
        }
    }
}

const fn controlled(byte: u8) -> Option<Key> {
    Some(match byte {
        b'\r' => Key::Enter,
        b'\n' => Key::NewLine,
        b'\t' => Key::Tab,
        0x08 | 0x7f => Key::Backspace,
        0x01 => Key::Home,
        0x02 => Key::Left,
        0x03 => Key::Clear,
        0x04 => Key::EndOfInput,
        0x05 => Key::End,
        0x06 => Key::Right,
        0x0b => Key::DeleteToEnd,
        0x0c => Key::Redraw,
        0x0e => Key::Down,
        0x10 => Key::Up,
        0x15 => Key::DeleteToStart,
        0x17 => Key::DeleteWord,
        0x19 => Key::Yank,
        0x1a => Key::Suspend,
        _ => return None,
    })
}

/// Decodes input that starts with ESC: an Alt combination, or an escape sequence such as `ESC [ 1 ; 3 A`.
fn escaped(bytes: &[u8]) -> Option<(Option<Key>, usize)> {
    match *bytes.get(1)? {
        b'[' => {
            let end = 2 + bytes[2..].iter().position(|byte| (0x40..0x7f).contains(byte))?;
            let parameters = String::from_utf8_lossy(&bytes[2..end]).into_owned();
            Some((sequence(&parameters, bytes[end]), end + 1))
        }
        b'O' => Some((sequence("", *bytes.get(2)?), 3)),
        b'\x1b' => Some((None, 1)),
        b'\r' | b'\n' => Some((Some(Key::NewLine), 2)),
        0x08 | 0x7f => Some((Some(Key::DeleteWord), 2)),
        b'b' => Some((Some(Key::WordLeft), 2)),
        b'f' => Some((Some(Key::WordRight), 2)),
        b'a' => Some((Some(Key::UnreadRoom), 2)),
        digit @ b'0'..=b'9' => Some((Some(Key::Room(usize::from(digit - b'0'))), 2)),
        // Ignore a lone ESC. The next byte is decoded as a separate key.
        _ => Some((None, 1)),
    }
}

fn sequence(parameters: &str, end: u8) -> Option<Key> {
    let (number, modifier) = parameters.split_once(';').unwrap_or((parameters, ""));
    // Terminals encode Alt as 3, and Ctrl as 5.
    let is_modified = matches!(modifier, "3" | "5");
    Some(match (end, number) {
        (b'A', _) if is_modified => Key::PreviousRoom,
        (b'B', _) if is_modified => Key::NextRoom,
        (b'C', _) if is_modified => Key::WordRight,
        (b'D', _) if is_modified => Key::WordLeft,
        (b'A', _) => Key::Up,
        (b'B', _) => Key::Down,
        (b'C', _) => Key::Right,
        (b'D', _) => Key::Left,
        (b'H', _) | (b'~', "1" | "7") => Key::Home,
        (b'F', _) | (b'~', "4" | "8") => Key::End,
        (b'~', "3") => Key::Delete,
        (b'~', "5") => Key::PageUp,
        (b'~', "6") => Key::PageDown,
        (b'u', "13") => Key::NewLine,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_decoded() {
        for (bytes, expected) in [
            ("aé名", vec![Key::Char('a'), Key::Char('é'), Key::Char('名')]),
            ("\r\n\x1b\r", vec![Key::Enter, Key::NewLine, Key::NewLine]),
            ("\x1b[A\x1bOB\x1b[1;3A", vec![Key::Up, Key::Down, Key::PreviousRoom]),
            ("\x1b[5~\x1b[3~\x1b2\x1b[13;2u", vec![Key::PageUp, Key::Delete, Key::Room(2), Key::NewLine]),
            ("\x1b[200~a\r\n\tb\x1b[201~c", vec![Key::Paste("a\n\tb".into()), Key::Char('c')]),
            ("\x1b[99Zx", vec![Key::Char('x')]),
        ] {
            assert_eq!(Keyboard::default().keys(bytes.as_bytes()), expected, "{bytes:?}");
            let mut keyboard = Keyboard::default();
            let split: Vec<Key> = bytes.bytes().flat_map(|byte| keyboard.keys(&[byte])).collect();
            assert_eq!(split, expected, "{bytes:?}, byte by byte");
        }
    }

    #[test]
    fn malformed_bytes_are_skipped() {
        assert_eq!(Keyboard::default().keys(b"a\xffb\xc3("), [Key::Char('a'), Key::Char('b'), Key::Char('(')]);
    }
}
