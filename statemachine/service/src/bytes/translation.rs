//! Rewrites the bytes in a JSON text from lists of numbers to base64, or back. All other text stays as it is, so large
//! integers and the order of members are preserved.
//!
//! Where a union allows both bytes and a string, a string is never base64, and bytes stay a list. The libraries of the
//! TypeScript and Python clients follow the same rules. Generated Rust clients contain a copy of this file.

use std::ops::Range;

use super::{
    base64,
    outline::{Outline, unquote},
    shapes::{ShapeId, Shapes, Variant},
};

/// A JSON form of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    List,
    Base64,
}

/// Returns `json`, which has the given `shape`, with its bytes in the form `target`. Leaves malformed JSON as it is.
///
/// # Errors
/// If base64 is invalid. The message begins with the path within the value, such as `.photos[2].data`.
pub(crate) fn translate(shapes: &Shapes, shape: ShapeId, json: &str, target: Form) -> Result<String, String> {
    Outline::of(json).map_or_else(|| Ok(json.to_owned()), |value| translate_outline(shapes, shape, &value, target))
}

/// Like [`translate`], for a value that is outlined already.
pub(crate) fn translate_outline(
    shapes: &Shapes,
    shape: ShapeId,
    value: &Outline<'_>,
    target: Form,
) -> Result<String, String> {
    let mut translation = Translation { shapes, target, source: value.text, copied: 0, output: String::new() };
    translation.translate(vec![shape], value)?;
    Ok(translation.output + &value.text[translation.copied..])
}

/// Copies a JSON text from its start to its end, and replaces parts on the way.
struct Translation<'a> {
    shapes: &'a Shapes,
    target: Form,
    source: &'a str,
    /// Invariant: `output` is the translation of `source[..copied]`.
    copied: usize,
    output: String,
}

impl Translation<'_> {
    /// Translates a `value` of the source. Within a union, the value may have any of several `candidates` as its shape.
    fn translate(&mut self, candidates: Vec<ShapeId>, value: &Outline<'_>) -> Result<(), String> {
        let table = &self.shapes.table;
        if !candidates.iter().any(|id| table[*id].has_bytes) {
            return Ok(());
        }
        let mut variants: Vec<&Variant> = candidates.iter().flat_map(|id| &table[*id].variants).collect();
        let allows_text = variants.iter().any(|variant| matches!(variant, Variant::Text { .. }));
        if variants.contains(&&Variant::Bytes) && !allows_text && self.translate_bytes(value.text)? {
            return Ok(());
        }
        // If no variant fits, all remain, so that the value's parser reports the real fault and not a string.
        if variants.len() > 1 && variants.iter().any(|variant| self.fits(variant, value)) {
            variants.retain(|variant| self.fits(variant, value));
        }
        let is_list = value.text.starts_with('[');
        for child in &value.children {
            let (name, mut candidates) = (child.name(), Vec::new());
            for variant in &variants {
                let id = match variant {
                    Variant::List { first, rest } if is_list => first.get(child.index).unwrap_or(rest),
                    Variant::Object { fields, rest, .. } if !is_list => fields.get(&*name).unwrap_or(rest),
                    _ => continue,
                };
                // Duplicates would multiply at each level of a recursive union.
                if !candidates.contains(id) {
                    candidates.push(*id);
                }
            }
            let step = || if is_list { format!("[{}]", child.index) } else { format!(".{name}") };
            self.translate(candidates, child).map_err(|why| step() + &why)?;
        }
        Ok(())
    }

    /// Translates `json` if it is bytes in the other form than the target. Returns whether it is.
    fn translate_bytes(&mut self, json: &str) -> Result<bool, String> {
        let translated = match self.target {
            Form::Base64 => read_list(json).map(|bytes| ["\"", &base64::encode(&bytes), "\""].concat()),
            Form::List => {
                let bytes = unquote(json).map(|text| base64::decode(&text)).transpose();
                bytes.map_err(|why| format!(" isn't valid base64: {why}"))?.map(|bytes| write_list(&bytes))
            }
        };
        Ok(translated.map(|text| self.replace(range_in(self.source, json), &text)).is_some())
    }

    /// Whether `value` is an object with all required fields of `variant`, and with the right word in each tag, such as
    /// `"kind": "file"`.
    fn fits(&self, variant: &Variant, value: &Outline<'_>) -> bool {
        let Variant::Object { fields, required, .. } = variant else { return false };
        let has_right_word = |(name, id): (&String, &ShapeId)| match &self.shapes.table[*id].variants[..] {
            [Variant::Text { words }] if !words.is_empty() => {
                let given = value.member(name).and_then(|member| unquote(member.text));
                given.is_none_or(|given| words.iter().any(|word| *word == given))
            }
            _ => true,
        };
        let has_required = || required.iter().all(|name| value.member(name).is_some());
        value.text.starts_with('{') && has_required() && fields.iter().all(has_right_word)
    }

    /// Replaces a `range` of the source, which must come after all earlier replacements.
    fn replace(&mut self, range: Range<usize>, text: &str) {
        self.output.extend([&self.source[self.copied..range.start], text]);
        self.copied = range.end;
    }
}

/// Returns the range of `whole` that its slice `part` covers.
pub(crate) fn range_in(whole: &str, part: &str) -> Range<usize> {
    let start = part.as_ptr().addr() - whole.as_ptr().addr();
    start..start + part.len()
}

fn write_list(bytes: &[u8]) -> String {
    serde_json::to_string(bytes).expect("numbers are JSON")
}

/// Parses a list of bytes in compact JSON, with far less fuel than `serde_json` takes. None for any other value.
fn read_list(json: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::new(), json.strip_prefix('[')?.as_bytes());
    let digit = |character: &u8| character - b'0';
    loop {
        let byte;
        (byte, rest) = match rest {
            [] | [b']'] => return Some(bytes),
            [a @ b'1'..=b'2', b @ b'0'..=b'9', c @ b'0'..=b'9', b',' | b']', rest @ ..] => {
                ((100 * digit(a)).checked_add(10 * digit(b) + digit(c))?, rest)
            }
            [a @ b'0'..=b'9', b @ b'0'..=b'9', b',' | b']', rest @ ..] => (10 * digit(a) + digit(b), rest),
            [a @ b'0'..=b'9', b',' | b']', rest @ ..] => (digit(a), rest),
            _ => return None,
        };
        bytes.push(byte);
    }
}
