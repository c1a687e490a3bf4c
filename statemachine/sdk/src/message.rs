//! The panic buffer, from which the host reads the message after a trap or a returned error. It has a fixed size, so
//! that a panic needs no allocation.

use std::fmt::{self, Write};

/// Maximum length of the panic message, in bytes. The host has the same limit.
const TEXT_BYTES_MAX: usize = 4_092;

/// A message in the format of the ABI: `u32 len`, followed by `len` bytes of UTF-8. Takes 4,096 bytes.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Message {
    len: u32,
    text: [u8; TEXT_BYTES_MAX],
}

impl Message {
    pub(crate) const fn new() -> Self {
        Self { len: 0, text: [0; TEXT_BYTES_MAX] }
    }

    /// Replaces the text. Truncates a text that is too long.
    pub(crate) fn set(&mut self, text: fmt::Arguments<'_>) {
        self.len = 0;
        // An error means that the text was truncated.
        let _ = self.write_fmt(text);
    }
}

impl Write for Message {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let start = self.len as usize;
        let fits = text.floor_char_boundary(TEXT_BYTES_MAX - start);
        self.text[start..start + fits].copy_from_slice(&text.as_bytes()[..fits]);
        self.len += fits as u32;
        if fits == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(message: &Message) -> &str {
        std::str::from_utf8(&message.text[..message.len as usize]).unwrap()
    }

    #[test]
    fn new_text_replaces_the_previous_one() {
        let mut message = Message::new();
        message.set(format_args!("{}:{} long", "file.rs", 7));
        message.set(format_args!("short"));
        assert_eq!(text(&message), "short");
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        let mut message = Message::new();
        message.set(format_args!("{}{}{}", "x".repeat(TEXT_BYTES_MAX - 1), "é", "never"));
        assert_eq!(text(&message), "x".repeat(TEXT_BYTES_MAX - 1));
    }

    #[test]
    fn message_has_the_abi_layout() {
        assert_eq!(size_of::<Message>(), 4_096);
        assert_eq!(std::mem::offset_of!(Message, text), 4);
    }
}
