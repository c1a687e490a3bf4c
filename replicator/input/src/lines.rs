//! Reads text line by line, for example from a pipe.

use std::io::{self, BufRead, Chain, Cursor, Read as _};

use statemachine_wire::text::WideEncoding;

/// Length of the longest byte order mark.
const MARK_BYTES_MAX: usize = 4;

/// Reads lines, without their line endings. Never blocks for input beyond the line that it returns.
#[derive(Debug)]
pub struct Lines<R> {
    /// The bytes consumed by encoding detection, chained with the rest of the input.
    input: Chain<Cursor<Vec<u8>>, R>,
    /// Maximum length of a line in input bytes, including the line ending.
    bytes_max: usize,
    /// The source encoding. `None` before detection, and `Some(None)` if bytes pass through unconverted.
    encoding: Option<Option<WideEncoding>>,
}

impl<R: BufRead> Lines<R> {
    /// Creates a reader that converts UTF-16 (as PowerShell writes it) and UTF-32 to UTF-8. Other input passes through,
    /// so that the caller can [`decode`](crate::decode) each line and continue after an ambiguous line.
    pub fn new(input: R, bytes_max: usize) -> Self {
        Self { input: Cursor::new(Vec::new()).chain(input), bytes_max, encoding: None }
    }

    /// Creates a reader that returns raw bytes, without encoding detection.
    pub fn of_bytes(input: R, bytes_max: usize) -> Self {
        Self { encoding: Some(None), ..Self::new(input, bytes_max) }
    }

    /// Reads the next line. None at the end of the input.
    ///
    /// # Errors
    /// If the input can't be read, a line is too long, or UTF-16 or UTF-32 input is invalid.
    pub fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.encoding.is_none() {
            // Return at EOF without reading again: a terminal reports EOF only once, so a second read would block.
            if self.input.get_mut().1.fill_buf()?.is_empty() {
                return Ok(None);
            }
            self.encoding = Some(self.detect_encoding()?);
        }
        let line = match self.encoding.flatten() {
            Some(encoding) => self.wide_line(encoding)?.map(String::into_bytes),
            None => self.line()?,
        };
        let Some(mut line) = line else { return Ok(None) };
        if line.pop_if(|end| *end == b'\n').is_some() {
            line.pop_if(|end| *end == b'\r');
        }
        Ok(Some(line))
    }

    /// Detects UTF-16 or UTF-32 from the first character alone, because the rest of the input may not have arrived.
    fn detect_encoding(&mut self) -> io::Result<Option<WideEncoding>> {
        let detect =
            |start: &[u8]| WideEncoding::from_mark(start).or_else(|| WideEncoding::from_zeros(start.get(..2)?));
        let (taken, rest) = self.input.get_mut();
        let arrived = rest.fill_buf()?;
        if arrived.len() >= MARK_BYTES_MAX {
            return Ok(detect(arrived));
        }
        rest.take(MARK_BYTES_MAX as u64).read_until(b'\n', taken.get_mut())?;
        Ok(detect(taken.get_ref()))
    }

    fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (mut line, limit) = (Vec::new(), self.bytes_max as u64 + 1);
        let read = (&mut self.input).take(limit).read_until(b'\n', &mut line)?;
        self.check(line.len())?;
        Ok(Some(line).filter(|_| read > 0))
    }

    fn wide_line(&mut self, encoding: WideEncoding) -> io::Result<Option<String>> {
        let (mut line, end) = (Vec::new(), encoding.line_feed());
        while !line.ends_with(end) && (&mut self.input).take(end.len() as u64).read_to_end(&mut line)? > 0 {
            self.check(line.len())?;
        }
        Ok(Some(encoding.decode(&line)?.trim_start_matches('\u{feff}').to_owned()).filter(|_| !line.is_empty()))
    }

    fn check(&self, bytes: usize) -> io::Result<()> {
        let why = || format!("a line of the input is longer than {} KiB", self.bytes_max >> 10);
        if bytes > self.bytes_max { Err(io::Error::new(io::ErrorKind::InvalidData, why())) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8]) -> Vec<String> {
        let mut lines = Lines::new(input, 100);
        let lines = std::iter::from_fn(|| lines.next_line().unwrap());
        lines.map(|line| String::from_utf8(line).unwrap()).collect()
    }

    #[test]
    fn line_ends_are_removed() {
        assert_eq!(lines(b"one\r\n\ntwo \nlast"), ["one", "", "two ", "last"]);
        assert_eq!(lines(b""), [""; 0]);
    }

    #[test]
    fn utf16_becomes_utf8() {
        // In UTF-16, one byte of ਅ (U+0A05) has the value of a line feed.
        for text in ["\u{feff}\u{e9}t\u{e9}\r\n\r\n\u{a05}\n", "x\n\u{a05}\n", "\u{e9}t\u{e9}\n"] {
            let expected = lines(text.trim_start_matches('\u{feff}').as_bytes());
            let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            assert_eq!((lines(&little), lines(&big)), (expected.clone(), expected));
        }
    }

    #[test]
    fn line_that_arrives_in_pieces_is_returned_without_reading_on() {
        for input in [&b"a\n"[..], b"a\0\n\0", b"\xff\xfea\0\n\0", b"\xff\xfe\0\0a\0\0\0\n\0\0\0"] {
            let mut rest = &[input, b"later"].concat()[..];
            let line = Lines::new(io::BufReader::with_capacity(1, &mut rest), 100).next_line().unwrap();
            assert_eq!((line.as_deref(), rest), (Some(&b"a"[..]), &b"later"[..]), "{input:x?}");
        }
    }

    #[test]
    fn cut_character_is_an_error_that_names_the_encoding() {
        let error = Lines::new(&b"\xff\xfea\0b"[..], 100).next_line().unwrap_err();
        assert!(error.to_string().contains("UTF-16"), "{error}");
    }

    #[test]
    fn long_line_is_an_error() {
        assert!(Lines::new(&[b'x'; 101][..], 100).next_line().is_err());
        assert!(Lines::new(&b"x\0".repeat(51)[..], 100).next_line().is_err());
    }
}
