//! Reads the escapes of URLs and JSON, because each library escapes other characters: `=` may also be written as `%3D`,
//! `%3d` or `\u003d`. Only escapes of ASCII are read.

use std::{iter, ops::Range};

/// Returns `text` with its escapes replaced. None if it has none.
pub(super) fn unescape(text: &str) -> Option<String> {
    let (mut plain, mut copied) = (String::new(), 0);
    for (range, byte) in escapes(text) {
        plain.push_str(&text[copied..range.start]);
        plain.push(byte.into());
        copied = range.end;
    }
    (copied > 0).then(|| plain + &text[copied..])
}

/// Converts `ranges` of the result of [`unescape`] to ranges of `text`.
pub(super) fn locate(text: &str, ranges: &mut [Range<usize>]) {
    let mut offsets: Vec<_> = ranges.iter_mut().flat_map(|range| [&mut range.start, &mut range.end]).collect();
    offsets.sort_unstable();
    let (mut escapes, mut shift) = (escapes(text).peekable(), 0);
    for offset in offsets {
        while let Some((range, _)) = escapes.next_if(|(range, _)| range.start < *offset + shift) {
            shift += range.len() - 1;
        }
        *offset += shift;
    }
}

/// Returns each escape of `text`, with the byte that it stands for.
fn escapes(text: &str) -> impl Iterator<Item = (Range<usize>, u8)> {
    let hex = |high: u8, low: u8| u8::try_from(char::from(high).to_digit(8)? * 16 + char::from(low).to_digit(16)?).ok();
    let mut end = 0;
    iter::from_fn(move || {
        let (start, length, byte) = (end..text.len()).find_map(|at| match text.as_bytes()[at..] {
            [b'%', high, low, ..] => Some((at, 3, hex(high, low)?)),
            [b'\\', b'u', b'0', b'0', high, low, ..] => Some((at, 6, hex(high, low)?)),
            [b'\\', byte @ (b'/' | b'\\' | b'"'), ..] => Some((at, 2, byte)),
            _ => None,
        })?;
        end = start + length;
        Some((start..end, byte))
    })
}
