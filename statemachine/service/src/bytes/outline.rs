//! Finds the parts of a JSON text in one pass, without parsing numbers. Splitting each level with `serde_json` would
//! scan a nested picture once for each level, and exhaust a call's fuel.
//!
//! An outline doesn't validate the text. Generated Rust clients contain a copy of this file.

use std::borrow::Cow;

/// Maximum depth of an outline. `serde_json` rejects deeper values too.
const DEPTH_MAX: usize = 128;

/// A JSON value. All its texts are slices of the source.
pub(crate) struct Outline<'a> {
    /// The value's key with its quotes, if the value is a member of an object.
    pub(crate) key: &'a str,
    /// The value's index, if it is an item of a list.
    pub(crate) index: usize,
    pub(crate) text: &'a str,
    /// All members of an object, or the strings, lists and objects in a list.
    pub(crate) children: Vec<Self>,
}

impl<'a> Outline<'a> {
    /// Outlines the first value in `json`. None if it is incomplete, or too deep.
    pub(crate) fn of(mut json: &'a str) -> Option<Self> {
        take_value(&mut json, 0)
    }

    pub(crate) fn name(&self) -> Cow<'a, str> {
        unquote(self.key).unwrap_or_default()
    }

    pub(crate) fn member(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|member| member.name() == name)
    }
}

/// Returns the content of a JSON string. None if `json` is anything else.
pub(crate) fn unquote(json: &str) -> Option<Cow<'_, str>> {
    match json.strip_prefix('"')?.strip_suffix('"')? {
        escaped if escaped.contains('\\') => serde_json::from_str(json).ok().map(Cow::Owned),
        plain => Some(plain.into()),
    }
}

/// Outlines the value with which `rest` begins, and advances `rest` past it.
fn take_value<'a>(rest: &mut &'a str, depth: usize) -> Option<Outline<'a>> {
    let (start, mut children) = (rest.trim_ascii_start(), Vec::new());
    *rest = match start.bytes().next().filter(|_| depth <= DEPTH_MAX)? {
        b'"' => skip_string(&start[1..])?,
        b'[' => take_items(&start[1..], &mut children, depth + 1)?,
        b'{' => take_members(&start[1..], &mut children, depth + 1)?,
        _ => &start[start.bytes().position(|byte| b",]}".contains(&byte)).unwrap_or(start.len())..],
    };
    Some(Outline { key: "", index: 0, text: start[..start.len() - rest.len()].trim_ascii_end(), children })
}

/// Returns the text after a string's closing quote.
fn skip_string(mut rest: &str) -> Option<&str> {
    loop {
        let (content, after) = rest.split_once('"')?;
        if content.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 0 {
            return Some(after);
        }
        rest = after;
    }
}

/// Outlines the items of a list, and returns the text after its closing bracket.
fn take_items<'a>(mut rest: &'a str, items: &mut Vec<Outline<'a>>, depth: usize) -> Option<&'a str> {
    // A search for single characters takes far less fuel than the loop below, which matters for a long list of numbers.
    if rest.starts_with(|first: char| first.is_ascii_digit()) {
        let (first_items, after) = rest.split_once(']')?;
        if !['"', '[', '{'].into_iter().any(|opening| first_items.contains(opening)) {
            return Some(after);
        }
    }
    let mut index = 0;
    loop {
        let scalars = rest.bytes().position(|byte| {
            index += usize::from(byte == b',');
            matches!(byte, b'"' | b'[' | b']' | b'{')
        });
        rest = &rest[scalars?..];
        if let Some(after) = rest.strip_prefix(']') {
            return Some(after);
        }
        items.push(Outline { index, ..take_value(&mut rest, depth)? });
    }
}

/// Outlines the members of an object, and returns the text after its closing brace.
fn take_members<'a>(mut rest: &'a str, members: &mut Vec<Outline<'a>>, depth: usize) -> Option<&'a str> {
    loop {
        rest = rest.trim_ascii_start();
        if let Some(after) = rest.strip_prefix('}') {
            return Some(after);
        }
        rest = rest.strip_prefix(',').unwrap_or(rest);
        let key = take_value(&mut rest, depth)?.text;
        rest = rest.trim_ascii_start().strip_prefix(':')?;
        members.push(Outline { key, ..take_value(&mut rest, depth)? });
    }
}
