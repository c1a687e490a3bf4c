//! HTTP requests to other servers, and their answers.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Context, TimerId,
    context::{Later, json},
    placeholders::{PLACEHOLDER, escape_header, escape_url, is_literal},
};

/// An HTTP request to another server. [`Context::fetch`] sends it.
///
/// `{secret:NAME}` in the URL or in a header stands for a secret. The node that sends the request fills it in, so the
/// secret is neither in the module nor in the log. A user and password in the URL, as in
/// `https://ann:{secret:mail}@mail.example/send`, are sent as basic authentication.
///
/// A text that is computed at run time may come from a user. So its placeholders count only in places for credentials,
/// such as the header `authorization` or the parameter `api_key`, and are sent as text elsewhere. A string literal may
/// have them anywhere. [`secrets_in`](Self::secrets_in) allows further places.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    message: Message,
    /// Indexes of the lines that are string literals with placeholders.
    literal_lines: Vec<usize>,
    /// Names of the lines in which the author allows any placeholder.
    secret_lines: Vec<String>,
}

impl Request {
    /// Creates a request with another method than those below.
    ///
    /// # Panics
    /// If the method or the URL contains a control character, such as a line end.
    #[must_use]
    #[track_caller]
    pub fn new(method: &str, url: &str) -> Self {
        let empty = Self { message: Message::default(), literal_lines: Vec::new(), secret_lines: Vec::new() };
        empty.with(":method", method).with(":url", url)
    }

    /// Creates a GET request.
    ///
    /// # Panics
    /// As [`new`](Self::new).
    #[must_use]
    #[track_caller]
    pub fn get(url: &str) -> Self {
        Self::new("GET", url)
    }

    /// Creates a POST request.
    ///
    /// # Panics
    /// As [`new`](Self::new).
    #[must_use]
    #[track_caller]
    pub fn post(url: &str) -> Self {
        Self::new("POST", url)
    }

    /// Creates a PUT request.
    ///
    /// # Panics
    /// As [`new`](Self::new).
    #[must_use]
    #[track_caller]
    pub fn put(url: &str) -> Self {
        Self::new("PUT", url)
    }

    /// Creates a DELETE request.
    ///
    /// # Panics
    /// As [`new`](Self::new).
    #[must_use]
    #[track_caller]
    pub fn delete(url: &str) -> Self {
        Self::new("DELETE", url)
    }

    /// Adds a header.
    ///
    /// # Panics
    /// If the name isn't that of a header, or the value contains a control character. So no text of a user can add
    /// another header.
    #[must_use]
    #[track_caller]
    pub fn header(self, name: &str, value: &str) -> Self {
        let is_name = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
        assert!(!name.is_empty() && name.bytes().all(is_name), "{name:?} isn't the name of a header");
        self.with(name, value)
    }

    /// Sends these bytes.
    #[must_use]
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.message.body = body.into();
        self
    }

    /// Sends a value as JSON.
    #[must_use]
    pub fn json(self, value: &impl Serialize) -> Self {
        self.header("content-type", "application/json").body(json(value))
    }

    /// Sends the fields of a form.
    #[must_use]
    pub fn form(self, fields: &[(&str, &str)]) -> Self {
        let fields: Vec<String> =
            fields.iter().map(|(name, value)| format!("{}={}", form_encoded(name), form_encoded(value))).collect();
        self.header("content-type", "application/x-www-form-urlencoded").body(fields.join("&"))
    }

    /// Sets how long the cluster tries to get an answer, if it gets none or the server has a problem. Default: ten
    /// minutes.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        self.with(":timeout-ms", &timeout.as_millis().to_string())
    }

    /// Also fills in secrets in the body. Never do this with a text that a user has written: the user could write
    /// `{secret:NAME}`.
    #[must_use]
    pub fn secrets_in_body(self) -> Self {
        self.with(":secrets", "body")
    }

    /// Fills in all secrets in the header with this name, or in the URL if `place` is `":url"`. Never do this with a
    /// text that a user has written.
    #[must_use]
    pub fn secrets_in(mut self, place: &str) -> Self {
        self.secret_lines.push(place.to_owned());
        self
    }

    #[track_caller]
    fn with(mut self, name: &str, value: &str) -> Self {
        if value.contains(PLACEHOLDER) && is_literal(value) {
            self.literal_lines.push(self.message.lines.len());
        }
        Self { message: self.message.with(name, value), ..self }
    }

    /// Returns the message for the node, in which placeholders that a user may have written are escaped. Also returns
    /// the name of a line that had one.
    fn escape(self) -> (Message, Option<String>) {
        let Self { mut message, literal_lines, secret_lines } = self;
        let count: usize = message.lines.iter().map(|(_, value)| value.matches(PLACEHOLDER).count()).sum();
        let has_one_placeholder = count == 1 && message.get(":secrets").is_none();
        let mut changed = None;
        for (index, (name, value)) in message.lines.iter_mut().enumerate() {
            let is_allowed = secret_lines.iter().any(|allowed| allowed.eq_ignore_ascii_case(name));
            if is_allowed || literal_lines.contains(&index) || !value.contains(PLACEHOLDER) {
                continue;
            }
            let escaped =
                if name == ":url" { escape_url(value, has_one_placeholder) } else { escape_header(name, value) };
            if escaped != *value {
                (*value, changed) = (escaped, Some(name.clone()));
            }
        }
        (message, changed)
    }
}

/// The answer to a [`Request`]. The timer that [`Context::fetch`] has named gets it as the argument after the context:
/// `answer: &Answer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer(Message);

impl Answer {
    /// Reads the answer that the host has given to the module.
    #[doc(hidden)]
    #[must_use]
    pub fn read(answer: &[u8]) -> Self {
        Self(Message::parse(answer))
    }

    /// Creates an answer with a status and a body, for tests.
    #[must_use]
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self(Message { body: body.into(), ..Message::default().with(":status", &status.to_string()) })
    }

    /// Creates the answer that a service gets if no server has answered, for tests.
    #[must_use]
    pub fn failed(why: &str) -> Self {
        Self(Message::default().with(":error", why))
    }

    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    /// Returns the HTTP status. None if no server has answered.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        self.0.get(":status")?.parse().ok()
    }

    /// Returns the value of a header. The name is in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.0.get(name)
    }

    /// Returns the body, which is empty if no server has answered.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.0.body
    }

    /// Returns the body if the request was successful, with a status from 200 to 299.
    ///
    /// # Errors
    /// Why there is no answer, or the status and the beginning of the body.
    pub fn success(&self) -> Result<&[u8], String> {
        match self.status() {
            Some(200..=299) => Ok(&self.0.body),
            Some(status) => {
                let body = &self.0.body[..self.0.body.len().min(200)];
                Err(format!("the server answered {status}: {}", String::from_utf8_lossy(body)))
            }
            None => Err(self.0.get(":error").unwrap_or("the answer can't be read").to_owned()),
        }
    }

    /// Decodes the body of a successful answer from JSON.
    ///
    /// # Errors
    /// As [`success`](Self::success), and if the body has another form.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_slice(self.success()?).map_err(|error| format!("the server's answer is unexpected: {error}"))
    }
}

impl Context<'_> {
    /// Sends an HTTP request to another server, and calls a timer with the [`Answer`].
    ///
    /// The request is sent after this call has succeeded: if the call is undone, nothing is sent. The cluster repeats the
    /// request until there is an answer. So a server may get it several times, with the same `Idempotency-Key`, but the
    /// timer is called once. The node's configuration must allow the host.
    ///
    /// # Panics
    /// In a query, which can't change anything.
    #[track_caller]
    pub fn fetch(&mut self, request: Request, call: impl Later) -> TimerId {
        let (message, escaped_line) = request.escape();
        if let Some(name) = escaped_line {
            self.log(&format!(
                "a placeholder in {name} is sent as text, because a user may have written it; see Request::secrets_in"
            ));
        }
        self.begin_fetch(&message.encode(), call)
    }
}

/// The format of both requests and answers: lines `name: value`, an empty line, and the body.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Message {
    lines: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Message {
    #[track_caller]
    fn with(mut self, name: &str, value: &str) -> Self {
        assert!(!value.contains(char::is_control), "the value of {name} contains a control character: {value:?}");
        self.lines.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.lines.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    fn encode(&self) -> Vec<u8> {
        let lines: String = self.lines.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
        [lines.as_bytes(), b"\n", &self.body].concat()
    }

    pub(crate) fn parse(message: &[u8]) -> Self {
        let end = message.windows(2).position(|bytes| bytes == b"\n\n").unwrap_or(message.len());
        let head = String::from_utf8_lossy(&message[..end]);
        let lines = head.lines().filter_map(|line| line.split_once(": "));
        Self {
            lines: lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            body: message.get(end + 2..).unwrap_or_default().to_vec(),
        }
    }
}

fn form_encoded(text: &str) -> String {
    text.bytes().fold(String::with_capacity(text.len()), |encoded, byte| match byte {
        b' ' => encoded + "+",
        _ if byte.is_ascii_alphanumeric() || b"-._*".contains(&byte) => {
            encoded + char::from(byte).encode_utf8(&mut [0; 4])
        }
        _ => encoded + &format!("%{byte:02X}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_written_line_by_line() {
        let request = Request::post("https://sms.example/send")
            .header("authorization", "Bearer {secret:sms}")
            .timeout(Duration::from_secs(5))
            .form(&[("to", "+49 30"), ("text", "ä&b")]);
        let expected = ":method: POST\n:url: https://sms.example/send\nauthorization: Bearer {secret:sms}\n\
                        :timeout-ms: 5000\ncontent-type: application/x-www-form-urlencoded\n\nto=%2B49+30&text=%C3%A4%26b";
        assert_eq!(String::from_utf8(request.message.encode()).unwrap(), expected);
        assert_eq!(Message::parse(&request.message.encode()), request.message);
    }

    #[test]
    #[should_panic(expected = "contains a control character")]
    fn text_of_a_user_adds_no_header() {
        let _ = Request::get("https://mail.example").header("subject", "hi\nbcc: all");
    }

    #[test]
    fn only_a_successful_answer_has_a_result() {
        let answer = |text: &str| Answer::read(text.as_bytes());
        assert_eq!(answer(":status: 200\nx-id: 7\n\n[1]").json(), Ok([1]));
        assert_eq!(answer(":status: 200\nx-id: 7\n\n[1]").header("x-id"), Some("7"));
        assert_eq!(answer(":status: 404\n\nno").success().unwrap_err(), "the server answered 404: no");
        assert_eq!(answer(":error: too late\n\n").success().unwrap_err(), "too late");
        assert!(answer("").success().is_err());
    }

    #[test]
    fn only_placeholders_of_the_author_reach_the_node() {
        // In native tests all texts count as literals.
        let computed = |request| Request { literal_lines: Vec::new(), ..request };
        let sent = |request: Request, name| request.escape().0.get(name).unwrap().to_owned();
        let titled = || Request::get("https://a.example").header("Title", "{secret:k}");
        assert_eq!(sent(titled(), "Title"), "{secret:k}");
        assert_eq!(sent(computed(titled()), "Title"), "{secret:}k}");
        assert_eq!(computed(titled()).escape().1.as_deref(), Some("Title"));
        assert_eq!(sent(computed(titled().secrets_in("title")), "Title"), "{secret:k}");

        let hook = || computed(Request::post("https://a.example/{secret:k}"));
        assert_eq!(sent(hook(), ":url"), "https://a.example/{secret:k}");
        for other in [hook().header("authorization", "{secret:k}"), hook().secrets_in_body()] {
            assert_eq!(sent(other.clone(), ":url"), "https://a.example/%7Bsecret:k}");
            assert_eq!(sent(other.secrets_in(":url"), ":url"), "https://a.example/{secret:k}");
        }
    }
}
