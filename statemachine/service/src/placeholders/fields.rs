//! Encodes query parameters, forms and JSON, escaping untrusted `{secret:NAME}` placeholders.

use std::io;

use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, Serializer};

use super::{PLACEHOLDER, is_literal};

/// Escape sequence for a literal `{secret:` in a JSON string.
const ESCAPED_IN_JSON: &str = "\\u007bsecret:";

/// A named string in a request: a header, a query parameter, or a field of the body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) value: String,
    /// Whether the secret placeholders in `value` are known to come from the service's author, not from user input.
    pub(crate) is_trusted: bool,
}

impl Field {
    pub(crate) fn new(name: &str, value: &str) -> Self {
        Self { name: name.to_owned(), value: value.to_owned(), is_trusted: is_literal(value) }
    }
}

/// URL-encodes `fields` as a form. Secret placeholders stay unescaped in the fields for which `keeps` returns true.
pub(crate) fn encode_fields(fields: &[Field], mut keeps: impl FnMut(&Field) -> bool) -> String {
    let encode = |field: &Field| {
        let mut value = form_encoded(&field.value);
        if field.value.contains(PLACEHOLDER) && keeps(field) {
            let mut parts = value.split("%7Bsecret%3A");
            let first = parts.next().unwrap_or_default().to_owned();
            value = parts.fold(first, |kept, part| kept + PLACEHOLDER + &part.replacen("%7D", "}", 1));
        }
        format!("{}={value}", form_encoded(&field.name))
    };
    fields.iter().map(encode).collect::<Vec<_>>().join("&")
}

fn form_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// A JSON body, with the location and trust status of each secret placeholder in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Json {
    /// The JSON, with a NUL marker before each placeholder in a value. Valid JSON never contains a raw NUL.
    text: String,
    /// One field per NUL marker, named after the JSON key whose value contains the placeholder.
    pub(crate) fields: Vec<Field>,
}

impl Json {
    pub(crate) fn new(value: &impl Serialize) -> Self {
        let (mut text, mut fields) = (Vec::new(), Vec::new());
        let finder = PlaceholderFinder { fields: &mut fields, key: String::new(), is_in_key: false };
        let written = value.serialize(&mut Serializer::with_formatter(&mut text, finder));
        written.expect("a map that goes to JSON has keys that are text or numbers");
        Self { text: String::from_utf8(text).expect("JSON is UTF-8"), fields }
    }

    /// Returns the JSON without markers and without escaping.
    pub(crate) fn plain(&self) -> String {
        self.text.replace('\0', "")
    }

    /// Returns the JSON with all placeholders escaped, except where `keeps` returns true. None if no placeholder is
    /// kept.
    pub(crate) fn escaped(&self, keeps: impl FnMut(&Field) -> bool) -> Option<String> {
        let kept: Vec<bool> = self.fields.iter().map(keeps).collect();
        kept.contains(&true).then(|| {
            let parts = self.text.split('\0').zip([&false].into_iter().chain(&kept));
            let escape = |(part, is_kept): (&str, &bool)| {
                let (brace, rest) = part.split_at(usize::from(*is_kept));
                brace.to_owned() + &rest.replace(PLACEHOLDER, ESCAPED_IN_JSON)
            };
            parts.map(escape).collect()
        })
    }
}

/// The formatter that builds a [`Json`]. `serde_json` passes it slices of the original strings, so it can recognise
/// literals by their address.
struct PlaceholderFinder<'a> {
    fields: &'a mut Vec<Field>,
    /// The key of the value that is being written.
    key: String,
    is_in_key: bool,
}

impl Formatter for PlaceholderFinder<'_> {
    fn begin_object_key<W: ?Sized + io::Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.key.clear();
        self.is_in_key = true;
        CompactFormatter.begin_object_key(writer, first)
    }

    fn end_object_key<W: ?Sized + io::Write>(&mut self, _: &mut W) -> io::Result<()> {
        self.is_in_key = false;
        Ok(())
    }

    fn end_object_value<W: ?Sized + io::Write>(&mut self, _: &mut W) -> io::Result<()> {
        self.key.clear();
        Ok(())
    }

    fn write_raw_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        self.write_string_fragment(writer, fragment)
    }

    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        if self.is_in_key {
            self.key.push_str(fragment);
            return writer.write_all(fragment.as_bytes());
        }
        let mut written = 0;
        for (at, placeholder) in fragment.match_indices(PLACEHOLDER) {
            self.fields.push(Field::new(&self.key, placeholder));
            write!(writer, "{}\0", &fragment[written..at])?;
            written = at;
        }
        writer.write_all(&fragment.as_bytes()[written..])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn form_keeps_only_allowed_placeholders() {
        let fields = [Field::new("key", "a {secret:k}&{secret:l}}"), Field::new("{secret:k}", "{secret:k}")];
        let encoded = encode_fields(&fields, |field| field.name == "key");
        assert_eq!(encoded, "key=a+{secret:k}%26{secret:l}%7D&%7Bsecret%3Ak%7D=%7Bsecret%3Ak%7D");
    }

    #[test]
    fn json_keeps_only_allowed_placeholders_and_its_meaning() {
        let value = json!({ "list": [{ "key": "ä{secret:k}\n" }, "{secret:a}"], "{secret:b}": "\0\\{secret:c}" });
        let json = Json::new(&value);
        assert_eq!((json.plain(), json.escaped(|_| false)), (value.to_string(), None));
        let escaped = json.escaped(|field| field.name == "key").unwrap();
        assert!(escaped.contains("{secret:k}") && escaped.matches(PLACEHOLDER).count() == 1, "{escaped}");
        assert_eq!(serde_json::from_str::<Value>(&escaped).unwrap(), value);
    }
}
