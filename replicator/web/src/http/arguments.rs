//! Parses the arguments of a method call from a request's body or URL.

use percent_encoding::percent_decode_str;
use replicator_environment::HeldMemory;
use serde_json::Value;
use statemachine_wire::surrogates::replace_halves;
use tonic::{
    Status,
    codegen::http::{HeaderValue, StatusCode},
};

use super::answer::HttpError;
use crate::{
    interface::{Interface, canonical_json},
    memory::overloaded,
};

/// Estimated memory for one element of a parsed JSON array or object. `JSON_OBJECT_BYTES` estimates an object itself.
const JSON_VALUE_BYTES: usize = 128;
const JSON_OBJECT_BYTES: usize = 640;

/// Parses a call's JSON arguments in the body `bytes`, and returns them in canonical form. An empty body means no arguments.
///
/// Integers wider than 64 bits are preserved only if `has_int128`, that is, if the module's interface has such types.
/// Otherwise they are rounded to floats, as older nodes do: a retry on an older node must yield identical request
/// bytes.
pub(super) fn arguments_in(bytes: &[u8], has_int128: bool, memory: &HeldMemory) -> Result<String, HttpError> {
    checked_arguments_in(bytes, has_int128, memory, |_| Ok(()))
}

/// Like [`arguments_in`], but fails if `check` rejects the parsed arguments.
pub(super) fn checked_arguments_in(
    bytes: &[u8],
    has_int128: bool,
    memory: &HeldMemory,
    check: impl FnOnce(&Value) -> Result<(), HttpError>,
) -> Result<String, HttpError> {
    let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    if text.trim_ascii().is_empty() {
        return Ok("{}".to_owned());
    }
    let wanted = |why: &str| {
        let why = format!("the body must be a JSON object with the arguments, such as {{\"amount\": 3}}: {why}");
        HttpError::invalid(StatusCode::BAD_REQUEST, why)
    };
    let _parsed = hold_parsed(text, memory)?;
    let text = &*replace_halves(text);
    let value: Value = serde_json::from_slice(text).map_err(|error| wanted(&error.to_string()))?;
    check(&value)?;
    match value {
        // An array of positional arguments is accepted too, for backward compatibility.
        Value::Object(_) | Value::Array(_) if has_int128 => Ok(canonical_json(&value, &String::from_utf8_lossy(text))),
        Value::Object(_) | Value::Array(_) => Ok(value.to_string()),
        other => Err(wanted(&format!("it is {other}"))),
    }
}

/// Reserves the estimated memory for parsing the JSON `text`, which can be a hundred times its length.
pub(super) fn hold_parsed(text: &[u8], memory: &HeldMemory) -> Result<HeldMemory, Status> {
    let (mut bytes, mut is_in_string, mut is_escaped) = (text.len(), false, false);
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            b'{' if !is_in_string => bytes += JSON_OBJECT_BYTES,
            b'[' | b',' if !is_in_string => bytes += JSON_VALUE_BYTES,
            _ => {}
        }
    }
    memory.hold_more(bytes).map_err(overloaded)
}

/// Builds a request from a URL query such as `seat=A1&row=2`. Converts the arguments to the types that the method
/// requires.
pub(super) fn from_query(interface: &Interface, method: &str, query: &str) -> Result<String, HttpError> {
    let request = interface.request_by_names(method, pairs(query));
    request.map_err(|error| HttpError::invalid(StatusCode::BAD_REQUEST, format!("{error:#}")))
}

/// Splits a URL query such as `seat=A1&row=2` into decoded names and values.
pub(super) fn pairs(query: &str) -> impl Iterator<Item = (String, Option<String>)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').map_or((pair, None), |(name, value)| (name, Some(value)));
        let decoded = |text: &str| decoded(&text.replace('+', " "));
        (decoded(name), value.map(decoded))
    })
}

/// Percent-decodes `text`, replacing invalid UTF-8.
pub(super) fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Decodes a header value as UTF-8, or else as Latin-1. `curl` sends raw bytes, but browsers and Python send Latin-1.
pub(super) fn text_of(value: &HeaderValue) -> String {
    let bytes = value.as_bytes();
    str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use replicator_environment::ClientMemory;
    use serde_json::json;

    use super::*;

    #[test]
    fn idempotency_keys_accept_utf_8_and_latin_1() {
        for sent in ["Müller-17".as_bytes(), b"M\xfcller-17"] {
            assert_eq!(text_of(&HeaderValue::from_bytes(sent).unwrap()), "Müller-17");
        }
    }

    #[test]
    fn body_becomes_canonical_arguments() {
        let memory = &HeldMemory::default();
        for (text, expected) in [
            ("", Some("{}")),
            // A client may format a repeated call differently.
            ("{ \"b\": 1.50, \"a\": 18446744073709551615 }", Some("{\"a\":18446744073709551615,\"b\":1.5}")),
            ("{\"a\": [-9223372036854775809]}", Some("{\"a\": [-9223372036854775809]}")),
            ("[1]", Some("[1]")),
            ("{\"a\": 1", None),
            ("7", None),
            ("a=1&b=2", None),
        ] {
            assert_eq!(arguments_in(text.as_bytes(), true, memory).ok().as_deref(), expected, "{text}");
        }
        let float = arguments_in(b"{\"a\": 100000000000000000000}", false, memory).ok();
        assert_eq!(float, Some(json!({ "a": 1e20 }).to_string()));
    }

    #[test]
    fn json_counts_with_its_parsed_size() {
        let memory = ClientMemory::new(1 << 20).add_connection().hold(0).unwrap();
        let objects = format!("[{}0]", r#"{"":0},"#.repeat(2_000));
        assert!(hold_parsed(objects.as_bytes(), &memory).is_err());
        assert!(hold_parsed(Value::from(objects).to_string().as_bytes(), &memory).is_ok(), "a string is cheap");
    }

    #[test]
    fn url_encoded_text_is_decoded() {
        assert_eq!(decoded("a%20b+c%C3%A9%zz%"), "a b+cé%zz%");
    }
}
