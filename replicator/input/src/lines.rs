//! Reads a stream line by line, for example a pipe.

use std::io::{self, BufRead, Read as _};

use statemachine_wire::text::{Cause, Encoding, decode};

/// The byte order mark and the line feed of UTF-16, in little and in big endian.
const UTF16: [(&[u8], &[u8]); 2] = [(b"\xff\xfe", b"\n\0"), (b"\xfe\xff", b"\0\n")];

/// Why a line isn't a line of text. The caller's message names the line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    #[error("it {0}; save the input as UTF-8")]
    NotText(Cause),
    /// The line may be several lines, which end with CR alone.
    #[error("it has a carriage return without a line feed; end the lines of the input with LF or CRLF")]
    CarriageReturn,
}

/// Reads lines, without their line endings. Never blocks for input beyond the line that it returns.
#[derive(Debug)]
pub struct Lines<R> {
    input: R,
    /// Maximum length of a line in input bytes, including the line ending.
    bytes_max: usize,
    /// The byte order mark if the input is UTF-16, and otherwise empty. None before the first line.
    mark: Option<&'static [u8]>,
}

impl<R: BufRead> Lines<R> {
    pub const fn new(input: R, bytes_max: usize) -> Self {
        Self { input, bytes_max, mark: None }
    }

    /// Reads and [decodes](decode) the next line. None at the end of the input. After a [`BadLine`], the caller may
    /// continue with the next line.
    ///
    /// # Errors
    /// If the input can't be read, is UTF-16 without a byte order mark, or has a line that is too long.
    pub fn next_text(&mut self) -> io::Result<Option<Result<String, BadLine>>> {
        if self.mark.is_none() {
            let arrived = self.input.fill_buf()?;
            // Don't read again at EOF: a terminal reports EOF only once, so a second read would block.
            if arrived.is_empty() {
                return Ok(None);
            }
            reject_unmarked_utf16(arrived)?;
        }
        // `decode` gets each line with the byte order mark of the input.
        let mut line = self.mark.unwrap_or_default().to_vec();
        if !self.read_to_line_feed(&mut line)? {
            return Ok(None);
        }
        let utf16 = UTF16.into_iter().find(|(mark, _)| self.mark.unwrap_or(&line).starts_with(mark));
        self.mark = Some(utf16.unwrap_or_default().0);
        // In UTF-16, the byte 0x0a is only half of a code unit, which needn't be a line feed.
        if let Some((_, line_feed)) = utf16 {
            while !(line.len().is_multiple_of(2) && line.ends_with(line_feed)) && self.read_byte(&mut line)? {}
        }
        Ok(Some(decode_line(&line)))
    }

    /// Reads the next line without decoding it. None at the end of the input.
    ///
    /// # Errors
    /// If the input can't be read, or the line is too long.
    pub fn next_bytes(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        let has_line = self.read_to_line_feed(&mut line)?;
        if line.pop_if(|end| *end == b'\n').is_some() {
            line.pop_if(|end| *end == b'\r');
        }
        Ok(has_line.then_some(line))
    }

    /// Appends the input up to and including the next byte 0x0a. Returns false at the end of the input.
    fn read_to_line_feed(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        self.read_at_most(self.bytes_max + 1, line)
    }

    fn read_byte(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        self.read_at_most(1, line)
    }

    fn read_at_most(&mut self, bytes: usize, line: &mut Vec<u8>) -> io::Result<bool> {
        let read = (&mut self.input).take(bytes as u64).read_until(b'\n', line)?;
        if line.len() > self.bytes_max {
            let why = format!("a line of the input is longer than {} KiB", self.bytes_max >> 10);
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(read > 0)
    }
}

fn decode_line(line: &[u8]) -> Result<String, BadLine> {
    let text = decode(line).map_err(|error| BadLine::NotText(error.cause))?;
    let text = text.trim_end_matches(['\r', '\n']);
    if text.contains('\r') { Err(BadLine::CarriageReturn) } else { Ok(text.to_owned()) }
}

/// Fails if the `start` of an input has a line feed of UTF-16, but no byte order mark. Decoding line by line can't see
/// that: in little endian, `你好` and its line end are the valid UTF-8 line `` `O}Y ``, and then a zero byte.
fn reject_unmarked_utf16(start: &[u8]) -> io::Result<()> {
    let is_marked = Encoding::for_bom(start).is_some();
    let has_line_feed = start.windows(2).any(|pair| UTF16.iter().any(|(_, line_feed)| pair == *line_feed));
    if has_line_feed && !is_marked {
        decode(start)?; // Fails, and names the line of the first zero byte.
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8]) -> Vec<String> {
        let mut lines = Lines::new(input, 100);
        let lines = std::iter::from_fn(|| lines.next_text().unwrap());
        lines.map(|line| line.unwrap_or_else(|error| error.to_string())).collect()
    }

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|bytes| text.encode_utf16().flat_map(bytes).collect())
    }

    #[test]
    fn line_ends_are_removed() {
        assert_eq!(lines(b"one\r\n\ntwo \nlast"), ["one", "", "two ", "last"]);
        assert_eq!(lines(b""), [""; 0]);
    }

    #[test]
    fn marked_text_gives_the_same_lines() {
        // In UTF-16, ਅ (U+0A05) and 上 (U+4E0A) contain the byte 0x0a, and ਅ一ਅ contains both forms of the line feed.
        // In little endian, 믯¿ begins with the bytes of UTF-8's mark.
        let text = "\u{feff}上été\r\n\r\nਅ一ਅ\n믯¿";
        for input in utf16(text).into_iter().chain([text.into()]) {
            assert_eq!(lines(&input), ["上été", "", "ਅ一ਅ", "믯¿"], "{input:x?}");
        }
    }

    #[test]
    fn line_that_arrives_in_pieces_is_returned_without_reading_on() {
        for (input, text) in [(&b"\n"[..], ""), (b"a\n", "a"), (b"\xff\xfea\0\n\0", "a"), (b"\xfe\xff\0a\0\n", "a")] {
            let mut rest = &[input, b"later"].concat()[..];
            let line = Lines::new(io::BufReader::with_capacity(1, &mut rest), 100).next_text().unwrap();
            assert_eq!((line, rest), (Some(Ok(text.to_owned())), &b"later"[..]), "{input:x?}");
        }
    }

    #[test]
    fn malformed_line_is_rejected_and_the_next_is_read() {
        assert_eq!(lines(b"R\xeega\nb"), ["it isn't UTF-8; save the input as UTF-8", "b"]);
        assert_eq!(lines(b"a\rb\r\nc\r\r\n"), [&*BadLine::CarriageReturn.to_string(), "c"]);
        let damaged = "it isn't UTF-16LE, which the byte order mark declares; save the input as UTF-8";
        assert_eq!(lines(b"\xff\xfe\x3d\xd8\n\0b\0\n\0c"), [damaged, "b", damaged]);
    }

    #[test]
    fn no_line_of_utf32_or_unmarked_utf16_is_returned() {
        for input in [utf16("你好\n"), utf16("你上\nb"), utf16("\nb")].concat() {
            let error = Lines::new(&input[..], 100).next_text().unwrap_err();
            assert!(error.to_string().contains("UTF-16 without a byte order mark"), "{input:x?}: {error}");
        }
        let error = Lines::new(&b"a\nb\0\n"[..], 100).next_text().unwrap_err();
        assert!(error.to_string().starts_with("line 2 has a zero byte"), "{error}");
        let utf32 = Vec::from_iter("\u{feff}a\nb\n".chars().map(u32::from).flat_map(u32::to_le_bytes));
        assert!(lines(&utf32).iter().all(|line| line.contains("UTF-32")), "{:?}", lines(&utf32));
    }

    #[test]
    fn long_line_is_an_error() {
        assert!(Lines::new(&[b'x'; 101][..], 100).next_bytes().is_err());
        for input in utf16(&format!("\u{feff}{}", "上".repeat(50))).into_iter().chain([vec![b'x'; 101]]) {
            assert!(Lines::new(&input[..], 100).next_text().is_err(), "{input:x?}");
        }
    }
}
