//! Parses multipart forms (RFC 7578).

use std::ops::Range;

use memchr::memmem;
use percent_encoding::percent_decode;

use super::wire::header_parameter;

/// Maximum length of a multipart boundary (RFC 2046).
const BOUNDARY_BYTES_MAX: usize = 70;

/// A part of a multipart form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub name: String,
    /// None unless the part is a file.
    pub file_name: Option<String>,
    pub media_type: Option<String>,
    /// The position of the part's content in the body.
    pub content: Range<usize>,
}

/// Splits a body of the type `multipart/form-data`.
///
/// # Errors
/// If the form is malformed, with the reason.
pub fn parts(content_type: &str, body: &[u8]) -> Result<Vec<Part>, String> {
    let broken = |why: &str| format!("the multipart form is broken: {why}");
    let boundary = header_parameter(content_type, "boundary").filter(|it| (1..=BOUNDARY_BYTES_MAX).contains(&it.len()));
    let delimiter = format!("\r\n--{}", boundary.ok_or_else(|| broken("its content-type has no valid boundary"))?);
    let delimiter = delimiter.as_bytes();
    let mut at = match body.starts_with(&delimiter[2..]) {
        true => delimiter.len() - 2,
        false => find(body, 0, delimiter).ok_or_else(|| broken("the body lacks the boundary"))? + delimiter.len(),
    };
    let mut parts = Vec::new();
    while !body[at..].starts_with(b"--") {
        let end = find(body, at, delimiter).ok_or_else(|| broken("it ends before its last boundary"))?;
        let headers_end = find(&body[..end + 2], at, b"\r\n\r\n").ok_or_else(|| broken("a part has no content"))?;
        let headers = String::from_utf8_lossy(&body[at..headers_end]);
        let header = |wanted: &str| {
            let mut lines = headers.lines().filter_map(|line| line.split_once(':'));
            lines.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
        };
        let disposition = header("content-disposition").unwrap_or_default();
        parts.push(Part {
            name: header_parameter(disposition, "name").ok_or_else(|| broken("a part has no name"))?,
            file_name: file_name(disposition),
            media_type: header("content-type").map(str::to_owned),
            content: end.min(headers_end + 4)..end,
        });
        at = end + delimiter.len();
    }
    Ok(parts)
}

/// Returns the file name in a `Content-Disposition`. `filename*` takes precedence over `filename` (RFC 6266, section
/// 4.3). If it can't be decoded and there is no `filename`, it is returned as it is, so that the part stays a file.
fn file_name(disposition: &str) -> Option<String> {
    let extended = header_parameter(disposition, "filename*");
    extended.as_deref().and_then(decode_extended).or_else(|| header_parameter(disposition, "filename")).or(extended)
}

/// Decodes a parameter of the form `CHARSET'LANGUAGE'TEXT`, such as `utf-8''M%C3%BCller.pdf` (RFC 8187).
fn decode_extended(value: &str) -> Option<String> {
    let (charset, rest) = value.split_once('\'')?;
    let bytes = percent_decode(rest.split_once('\'')?.1.as_bytes());
    match &*charset.to_ascii_lowercase() {
        "utf-8" => String::from_utf8(bytes.collect()).ok(),
        "iso-8859-1" => Some(bytes.map(char::from).collect()),
        _ => None,
    }
}

/// Returns the position of the first `needle` in `bytes[from..]`.
fn find(bytes: &[u8], from: usize, needle: &[u8]) -> Option<usize> {
    Some(from + memmem::find(bytes.get(from..)?, needle)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extended_file_name_takes_precedence() {
        for (parameters, expected) in [
            ("filename=\"=?utf-8?B?TcO8bGxlci5wZGY=?=\"; filename*=utf-8''M%C3%BCller.pdf", "Müller.pdf"),
            ("FILENAME*=UTF-8'de'a+%E2%82%AC; filename=a", "a+€"),
            ("filename*=iso-8859-1''M%FCller", "Müller"),
            ("filename*=utf-8''%FF; filename=a", "a"),
            ("filename*=a", "a"),
        ] {
            let body = format!("--b\r\ncontent-disposition: form-data; name=f; {parameters}\r\n\r\n\r\n--b--");
            let parts = parts("multipart/form-data; boundary=b", body.as_bytes()).unwrap();
            assert_eq!(parts[0].file_name.as_deref(), Some(expected), "{parameters}");
        }
    }
}
