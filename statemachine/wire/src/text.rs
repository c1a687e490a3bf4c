//! Decodes text files: UTF-8 with or without a byte order mark, and UTF-16 with one. No encoding is ever guessed.

use std::{borrow::Cow, error::Error, fmt, fs, io, path::Path};

use encoding_rs::DecoderResult;
pub use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};

/// Reads and [decodes](decode) a text file.
///
/// # Errors
/// If the file can't be read or decoded. The caller adds the file's name.
pub fn read_text(file: &Path) -> io::Result<String> {
    Ok(decode(&fs::read(file)?)?.into_owned())
}

/// Decodes text. Strips the byte order mark, and leaves line endings unchanged. The result borrows from `bytes` if they
/// are UTF-8, and not if they are UTF-16.
///
/// # Errors
/// If the bytes are malformed, or have a zero byte but no byte order mark. UTF-16 and UTF-32 without a mark are often
/// valid UTF-8, so only their zero bytes keep them from being misread.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    if Encoding::for_bom(bytes).is_none()
        && let Some(zero) = bytes.iter().position(|byte| *byte == 0)
    {
        return Err(NotText::after(&bytes[..zero], Cause::ZeroByte));
    }
    decode_as(bytes, UTF_8)
}

/// Like [`decode`], for formats whose values may contain U+0000, such as CSV and JavaScript. `unmarked` is the encoding
/// of `bytes` unless they have a byte order mark.
///
/// # Errors
/// If the bytes are malformed, or if U+0000 is among the first two characters, as in misread UTF-16 or UTF-32.
pub fn decode_as<'a>(bytes: &'a [u8], unmarked: &'static Encoding) -> Result<Cow<'a, str>, NotText> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((unmarked, 0));
    let (mark, mut content) = bytes.split_at(mark_bytes);
    // A program that reads the mark as text and saves it again writes two marks.
    while !mark.is_empty() && content.starts_with(mark) {
        content = &content[mark_bytes..];
    }
    let decoded = encoding.decode_without_bom_handling_and_without_replacement(content);
    let is_malformed = decoded.is_none();
    let text = decoded.unwrap_or_else(|| valid_prefix(content, encoding).into());
    match text.chars().take(2).any(|c| c == '\0') {
        true => Err(NotText::after(b"", Cause::ZeroByte)),
        false if is_malformed && mark.is_empty() => Err(NotText::after(text.as_bytes(), Cause::Malformed(encoding))),
        false if is_malformed => Err(NotText::after(text.as_bytes(), Cause::ContradictsMark(encoding))),
        false => Ok(text),
    }
}

/// Returns the text before the first malformed sequence.
fn valid_prefix(bytes: &[u8], encoding: &'static Encoding) -> String {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(capacity.expect("a text in memory is far shorter than usize::MAX"));
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    debug_assert!(matches!(result, DecoderResult::Malformed(..)), "{result:?}");
    text
}

/// Why bytes can't be read as text. The message never quotes them, because they may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotText {
    /// The number of the line, from 1.
    pub line: usize,
    pub cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The bytes have no byte order mark, and are invalid in this encoding.
    Malformed(&'static Encoding),
    /// The bytes are invalid in this encoding, which their byte order mark declares.
    ContradictsMark(&'static Encoding),
    ZeroByte,
}

impl NotText {
    /// Returns the error for the position after `before`. Lines end with LF, CRLF or CR.
    fn after(before: &[u8], cause: Cause) -> Self {
        let line_ends = before.iter().filter(|byte| b"\r\n".contains(byte)).count();
        let pairs = before.windows(2).filter(|pair| pair == b"\r\n").count();
        Self { line: 1 + line_ends - pairs, cause }
    }
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} {}; save the file as UTF-8", self.line, self.cause)
    }
}

/// Completes a sentence about a line, as in "line 2 isn't UTF-8".
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(encoding) => write!(f, "isn't {}", encoding.name()),
            Self::ContradictsMark(encoding) => {
                write!(f, "isn't {}, which the byte order mark declares", encoding.name())
            }
            Self::ZeroByte => {
                f.write_str("has a zero byte, like UTF-32, UTF-16 without a byte order mark, or binary data")
            }
        }
    }
}

impl Error for NotText {}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{UTF_16BE, UTF_16LE};

    use super::*;

    const TEXT: &str = "name = \"Zoë 名前 😀\"\r\n";

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|bytes| text.encode_utf16().flat_map(bytes).collect())
    }

    fn utf32(text: &str) -> [Vec<u8>; 2] {
        [u32::to_le_bytes, u32::to_be_bytes].map(|bytes| text.chars().map(u32::from).flat_map(bytes).collect())
    }

    #[test]
    fn utf8_is_borrowed_and_marked_utf16_is_converted() {
        for marks in ["", "\u{feff}", "\u{feff}\u{feff}"] {
            let marked = format!("{marks}{TEXT}");
            assert!(matches!(decode(marked.as_bytes()), Ok(Cow::Borrowed(TEXT))), "{marked:?}");
            for bytes in utf16(&marked).iter().filter(|_| !marks.is_empty()) {
                assert!(matches!(decode(bytes), Ok(Cow::Owned(text)) if text == TEXT), "{bytes:x?}");
            }
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn malformed_text_is_rejected_with_its_line() {
        for (bytes, line, cause) in [
            (&b"M\xfcller"[..], 1, Cause::Malformed(UTF_8)),
            (b"a\r\nb\rc\nR\xeega", 4, Cause::Malformed(UTF_8)), // "Rīga" in Windows-1257
            (b"\xef\xbb\xbfa\n\xff", 2, Cause::ContradictsMark(UTF_8)),
            (b"\xff\xfea\0\n\0b", 2, Cause::ContradictsMark(UTF_16LE)), // Half a code unit
            (b"\xfe\xff\0\n\0\n\xd8\x3d\0a", 3, Cause::ContradictsMark(UTF_16BE)), // A lone surrogate
        ] {
            assert_eq!(decode(bytes), Err(NotText { line, cause }), "{bytes:x?}");
        }
        assert_eq!(decode(b"\n\xfc").unwrap_err().to_string(), "line 2 isn't UTF-8; save the file as UTF-8");
    }

    #[test]
    fn utf32_and_unmarked_utf16_are_rejected() {
        let cause = |decoded: Result<Cow<'_, str>, NotText>| decoded.unwrap_err().cause;
        for bytes in [utf16(TEXT), utf16("\nx"), utf32(TEXT), utf32(&format!("\u{feff}{TEXT}"))].concat() {
            assert_eq!([decode(&bytes), decode_as(&bytes, UTF_8)].map(cause), [Cause::ZeroByte; 2], "{bytes:x?}");
        }
        // As UTF-8, the first line of this text has no zero byte.
        for bytes in utf16("你上\n") {
            assert_eq!(cause(decode(&bytes)), Cause::ZeroByte, "{bytes:x?}");
        }
    }

    #[test]
    fn zero_in_a_value_needs_a_mark_or_a_format_that_allows_it() {
        assert_eq!(decode(b"x = '\0';").unwrap_err().cause, Cause::ZeroByte);
        assert_eq!(decode(b"\xef\xbb\xbfx = '\0';").as_deref(), Ok("x = '\0';"));
        assert_eq!(decode_as(b"x = '\0';", UTF_8).as_deref(), Ok("x = '\0';"));
    }

    #[test]
    fn mark_overrides_the_given_encoding() {
        assert_eq!(decode_as(b"\x80\xfc", WINDOWS_1252).as_deref(), Ok("€ü"));
        assert_eq!(decode_as("\u{feff}€ü".as_bytes(), WINDOWS_1252).as_deref(), Ok("€ü"));
    }
}
