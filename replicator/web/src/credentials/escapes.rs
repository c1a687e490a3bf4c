//! Decodes URL and JSON escapes, so that a secret is found however a library has escaped it: `=` may appear as `%3D`,
//! `%3d` or `\u003d`. Only escapes of ASCII characters are decoded.

use std::{iter, ops::Range};

/// Returns `text` with its escapes decoded, or None if it has no escapes.
pub(super) fn unescape(text: &str) -> Option<String> {
    let (mut plain, mut copied) = (String::new(), 0);
    for (range, byte) in escapes(text) {
        plain.push_str(&text[copied..range.start]);
        plain.push(byte.into());
        copied = range.end;
    }
    (copied > 0).then(|| plain + &text[copied..])
}

/// Maps `ranges` in the output of [`unescape`] back to ranges in the original `text`.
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

/// Yields the byte range and the decoded byte of each escape in `text`.
fn escapes(text: &str) -> impl Iterator<Item = (Range<usize>, u8)> {
    let hex =
        |high: u8, low: u8| base16ct::mixed::decode([high, low], &mut [0]).ok()?.first().copied().filter(u8::is_ascii);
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
