//! Decodes text files in UTF-8, and in the other encodings that editors and shells on Windows and macOS use.

use std::{borrow::Cow, error::Error, fmt, fs, io, path::Path};

/// Non-ASCII letters that can be decoded without knowing the code page. They have the same bytes in Latin-1 and
/// Windows-1252, -1250 and -1254. In the DOS (`cmd`) and classic Mac OS code pages, these bytes aren't letters of a
/// European language. `á` and `ä` are excluded, because in `cmd` their bytes mean `ß` and `õ`.
const SAME_EVERYWHERE: &str = "ÁÂÄÇÉËÍÎÓÔÖÚÜßâçéëíîóôöúü";

/// Why the bytes of a file can't be read as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotText {
    /// The file has a byte that means different letters in different code pages.
    Ambiguous { line: usize },
    /// The content is invalid in the encoding that the byte order mark declares.
    Damaged { encoding: &'static str },
    /// The file has zero bytes, and isn't UTF-16.
    Binary,
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ambiguous { line } => write!(
                f,
                "line {line} isn't UTF-8, and which letter it has depends on the computer that wrote it; \
                 save the file as UTF-8"
            ),
            Self::Damaged { encoding } => {
                write!(f, "the file is damaged: it begins as {encoding}, and goes on otherwise")
            }
            Self::Binary => f.write_str("the file is no text"),
        }
    }
}

impl Error for NotText {}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Reads a text file in any encoding that [`decode`] knows.
///
/// # Errors
/// If the file can't be read or decoded.
pub fn read_text(file: &Path) -> io::Result<String> {
    Ok(decode(&fs::read(file)?)?.into_owned())
}

/// Decodes UTF-8 or UTF-16 with or without a byte order mark, or UTF-32 with one. Text in a legacy code page is decoded
/// only if it reads the same in all common code pages. Strips the byte order mark, and leaves line endings unchanged.
///
/// # Errors
/// If the bytes aren't text, or are ambiguous.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    if let Some(rest) = bytes.strip_prefix(b"\xef\xbb\xbf") {
        return std::str::from_utf8(rest).map(Cow::Borrowed).map_err(|_| NotText::Damaged { encoding: "UTF-8" });
    }
    if let Some(encoding) = WideEncoding::from_mark(bytes) {
        return encoding.decode(&bytes[encoding.line_feed().len()..]).map(Cow::Owned);
    }
    if bytes.contains(&0) {
        let text = WideEncoding::from_zeros(bytes).and_then(|encoding| encoding.decode(bytes).ok());
        return text.map(Cow::Owned).ok_or(NotText::Binary);
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(Cow::Borrowed(text)),
        Err(_) => decode_code_page(bytes).map(Cow::Owned),
    }
}

/// Returns the name of the encoding, if the bytes begin with a byte order mark.
#[must_use]
pub fn marked_encoding(bytes: &[u8]) -> Option<&'static str> {
    WideEncoding::from_mark(bytes).map(WideEncoding::name).or(bytes.starts_with(b"\xef\xbb\xbf").then_some("UTF-8"))
}

/// An encoding whose code units have several bytes.
#[derive(Debug, Clone, Copy)]
pub enum WideEncoding {
    Utf16Little,
    Utf16Big,
    Utf32Little,
    Utf32Big,
}

impl WideEncoding {
    pub const fn from_mark(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [0xff, 0xfe, 0, 0, ..] => Some(Self::Utf32Little),
            [0, 0, 0xfe, 0xff, ..] => Some(Self::Utf32Big),
            [0xff, 0xfe, ..] => Some(Self::Utf16Little),
            [0xfe, 0xff, ..] => Some(Self::Utf16Big),
            _ => None,
        }
    }

    /// Detects UTF-16 without a byte order mark by its ASCII characters, whose upper byte is 0. Nearly every text has
    /// some, such as spaces, digits or line ends. Far fewer characters have 0 as their lower byte.
    pub fn from_zeros(bytes: &[u8]) -> Option<Self> {
        // UTF-8 with a stray zero is mostly valid UTF-16 too, and would become Chinese characters.
        let controls = bytes.iter().filter(|byte| byte.is_ascii_control() && !b"\r\n".contains(byte)).count();
        if controls < bytes.len() / 8 && std::str::from_utf8(bytes).is_ok() {
            return None;
        }
        let zeros = |at: usize| bytes.iter().skip(at).step_by(2).filter(|byte| **byte == 0).count();
        match (zeros(0), zeros(1)) {
            (even, odd) if odd > 4 * even => Some(Self::Utf16Little),
            (even, odd) if even > 4 * odd => Some(Self::Utf16Big),
            _ => None,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Utf16Little | Self::Utf16Big => "UTF-16",
            Self::Utf32Little | Self::Utf32Big => "UTF-32",
        }
    }

    /// The code unit that ends a line.
    pub const fn line_feed(self) -> &'static [u8] {
        match self {
            Self::Utf16Little => b"\n\0",
            Self::Utf16Big => b"\0\n",
            Self::Utf32Little => b"\n\0\0\0",
            Self::Utf32Big => b"\0\0\0\n",
        }
    }

    pub fn decode(self, bytes: &[u8]) -> Result<String, NotText> {
        let text = match self {
            Self::Utf16Little => utf16(bytes, u16::from_le_bytes),
            Self::Utf16Big => utf16(bytes, u16::from_be_bytes),
            Self::Utf32Little => utf32(bytes, u32::from_le_bytes),
            Self::Utf32Big => utf32(bytes, u32::from_be_bytes),
        };
        text.ok_or(NotText::Damaged { encoding: self.name() })
    }
}

fn utf16(bytes: &[u8], unit: impl Fn([u8; 2]) -> u16) -> Option<String> {
    let (units, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok).collect()
}

fn utf32(bytes: &[u8], unit: impl Fn([u8; 4]) -> u32) -> Option<String> {
    let (units, []) = bytes.as_chunks() else { return None };
    units.iter().copied().map(unit).map(char::from_u32).collect()
}

/// Decodes text in a legacy code page as Latin-1. Fails unless all non-ASCII letters are in [`SAME_EVERYWHERE`] and
/// make up at most half of each word. A higher share suggests Greek or Cyrillic.
fn decode_code_page(bytes: &[u8]) -> Result<String, NotText> {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n').zip(1..).map(|(bytes, line)| {
        let text: String = bytes.iter().copied().map(char::from).collect();
        let is_latin = |word: &str| {
            let (ascii, others): (Vec<char>, Vec<char>) = word.chars().partition(char::is_ascii);
            others.len() <= ascii.len() && others.iter().all(|c| SAME_EVERYWHERE.contains(*c))
        };
        let is_known = text.split(|c: char| c.is_ascii() && !c.is_alphabetic()).all(is_latin);
        if is_known { Ok(text) } else { Err(NotText::Ambiguous { line }) }
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"Zoë 名前 😀\"\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn unicode_is_decoded_with_and_without_its_mark() {
        let marked = format!("\u{feff}{TEXT}");
        let utf32 = marked.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        let (le, be) = (u16::to_le_bytes, u16::to_be_bytes);
        for bytes in [
            TEXT.into(),
            marked.clone().into_bytes(),
            utf16(TEXT, le),
            utf16(TEXT, be),
            utf16(&marked, le),
            utf16(&marked, be),
            utf32,
            marked.chars().flat_map(|c| u32::from(c).to_be_bytes()).collect(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn code_page_is_decoded_if_all_agree() {
        assert_eq!(decode(b"M\xfcller\nGr\xf6\xdfe, caf\xe9").as_deref(), Ok("Müller\nGröße, café"));
        for (bytes, line) in [
            (&b"Stra\xe1e"[..], 1),                // "Straße" by `cmd`, or "Straáe"
            (b"one\ntwo \xe8 cr\xe8me", 2),        // è, or č
            (b"a\n\n\xcf\xf0\xe8\xe2\xe5\xf2", 3), // "Привет" of code page 1251
            (b"\xed\xee", 1),                      // "но" likewise
            (b"sch\x9an", 1),                      // "schön" by the classic Mac OS
            (b"\x93quoted\x94", 1),                // Windows' quotation marks, or ô and ö of DOS
        ] {
            assert_eq!(decode(bytes), Err(NotText::Ambiguous { line }), "{bytes:x?}");
        }
    }

    #[test]
    fn what_is_no_text_is_refused() {
        assert_eq!(decode(b"\0asm\x01\0\0\0"), Err(NotText::Binary));
        assert_eq!(decode(b"const separator = '\0';"), Err(NotText::Binary));
        assert_eq!(decode(b"\xff\xfea"), Err(NotText::Damaged { encoding: "UTF-16" }));
        assert_eq!(decode(b"\xef\xbb\xbf\xff"), Err(NotText::Damaged { encoding: "UTF-8" }));
    }
}
