//! Finds the named values in a query or a body, where passwords and tokens can be. Nodes compile this file too.

use std::ops::Range;

use serde::de::IgnoredAny;

use super::form;

/// The syntax of a text that has fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Format {
    Json,
    /// Begins like JSON, but is invalid. The content type doesn't claim JSON, so this may be any file.
    NearlyJson,
    UrlEncoded,
    /// A body of several lines with a form's content type: either a form, or a file that curl has sent with that type.
    MultilineForm,
    Multipart(Vec<form::Part>),
    Opaque,
}

/// A parameter, a field of a form, a member of a JSON object at any depth, or a string in a JSON list.
#[derive(Debug)]
pub struct Field<'a> {
    pub name: &'a str,
    /// The position of the encoded value, without quotes. None for a JSON number, list or object.
    pub value: Option<Range<usize>>,
}

impl Format {
    /// Determines a body's format. JSON counts whatever the content type, because handlers parse it regardless.
    ///
    /// # Errors
    /// If the body isn't the JSON or the multipart form that its content type claims.
    pub fn of(content_type: &str, body: &[u8]) -> Result<Self, String> {
        let essence = form::essence(content_type);
        let text = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
        let parse_json = || serde_json::from_slice::<IgnoredAny>(text).map(|_| Self::Json);
        match essence.as_str() {
            _ if body.is_empty() => Ok(Self::Opaque),
            "multipart/form-data" => form::parts(content_type, body).map(Self::Multipart),
            json if json == "application/json" || json.ends_with("+json") => {
                parse_json().map_err(|error| format!("the body is no valid JSON in UTF-8: {error}"))
            }
            _ if matches!(text.trim_ascii_start().first(), Some(b'{' | b'[')) => {
                Ok(parse_json().unwrap_or(Self::NearlyJson))
            }
            "" | "text/plain" | "application/x-www-form-urlencoded" if !text.trim_ascii_end().contains(&b'\n') => {
                Ok(Self::UrlEncoded)
            }
            "application/x-www-form-urlencoded" => Ok(Self::MultilineForm),
            _ => Ok(Self::Opaque),
        }
    }

    /// Calls `visit` for each field of `text`, in order. Skips files, and the JSON values null, true and false.
    ///
    /// # Errors
    /// The first error of `visit`.
    pub fn visit<E>(&self, text: &[u8], mut visit: impl FnMut(Field<'_>) -> Result<(), E>) -> Result<(), E> {
        match self {
            Self::Json => visit_members(text, visit),
            Self::UrlEncoded | Self::MultilineForm => {
                form::fields(text).try_for_each(|(name, value)| visit(Field { name: &name, value: Some(value) }))
            }
            Self::Multipart(parts) => (parts.iter().filter(|part| part.file_name.is_none()))
                .try_for_each(|part| visit(Field { name: &part.name, value: Some(part.content.clone()) })),
            Self::NearlyJson | Self::Opaque => Ok(()),
        }
    }

    /// Decodes a field's value. Returns None unless it is Unicode text.
    pub fn decode(&self, value: &[u8]) -> Option<String> {
        match self {
            Self::Json => decode_string(value),
            Self::UrlEncoded | Self::MultilineForm => String::from_utf8(form::decode(value, b' ')).ok(),
            _ => String::from_utf8(value.to_vec()).ok(),
        }
    }
}

/// Visits the fields in valid JSON, without building a tree: a key is a string that a colon follows.
fn visit_members<E>(json: &[u8], mut visit: impl FnMut(Field<'_>) -> Result<(), E>) -> Result<(), E> {
    let mut at = 0;
    while let Some(key) = next_string(json, at) {
        at = key.end + 1;
        let Some(value) = json[at..].trim_ascii_start().strip_prefix(b":") else {
            visit(Field { name: "a string in a list", value: Some(key) })?;
            continue;
        };
        let value = match value.trim_ascii_start().first() {
            Some(b'n' | b't' | b'f') => continue,
            Some(b'"') => next_string(json, at),
            _ => None,
        };
        at = value.as_ref().map_or(at, |string| string.end + 1);
        visit(Field { name: &decode_string(&json[key]).unwrap_or_default(), value })?;
    }
    Ok(())
}

/// Returns the position of the content of the first string in `json[from..]`.
fn next_string(json: &[u8], from: usize) -> Option<Range<usize>> {
    let start = from + json[from..].iter().position(|byte| *byte == b'"')? + 1;
    let mut end = start;
    while *json.get(end)? != b'"' {
        end += if json[end] == b'\\' { 2 } else { 1 };
    }
    Some(start..end)
}

fn decode_string(content: &[u8]) -> Option<String> {
    serde_json::from_slice(&[b"\"", content, b"\""].concat()).ok()
}
