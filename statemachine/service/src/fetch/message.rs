//! The response to an outgoing HTTP request, and the format in which module and node exchange requests and responses.

use serde::de::DeserializeOwned;

/// The header by which a server deduplicates retries of a request.
const KEY_HEADER: &str = "idempotency-key";
/// The methods that have the same effect however often a server gets the request (RFC 9110, 9.2.2).
const IDEMPOTENT_METHODS: [&str; 6] = ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"];

/// The response to a [`Request`](super::Request), or the reason why there is none. The timer passed to
/// [`Context::fetch`](crate::Context::fetch) receives it after the context, as `answer: &Answer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer(Message);

impl Answer {
    /// Parses the encoded response that the host passes to the module.
    #[doc(hidden)]
    #[must_use]
    pub fn read(answer: &[u8]) -> Self {
        Self(Message::parse(answer))
    }

    /// Creates a response with a status and a body, for tests.
    #[must_use]
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self(Message { body: body.into(), ..Message::default().with(":status", &status.to_string()) })
    }

    /// Creates the failure of a request that may have reached the server but got no response, for tests.
    #[must_use]
    pub fn failed(why: &str) -> Self {
        Self(Message::default().with(":error", why))
    }

    /// Creates the failure of a request that certainly didn't reach the server, for tests.
    #[must_use]
    pub fn unsent(why: &str) -> Self {
        Self(Self::failed(why).0.with(":arrived", "no"))
    }

    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    /// Returns the HTTP status. None if there was no response.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        self.0.get(":status")?.parse().ok()
    }

    /// Whether the server may have received the request. If false, sending it again can't duplicate its effect.
    #[must_use]
    pub fn may_have_arrived(&self) -> bool {
        self.0.get(":arrived") != Some("no")
    }

    /// Returns the value of a response header. `name` must be in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.0.get(name)
    }

    /// Returns the body, which is empty if there was no response.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.0.body
    }

    /// Returns the body if the request was successful, with a status from 200 to 299.
    ///
    /// # Errors
    /// The reason why there was no response, or else the status and the first 200 bytes of the body.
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

    /// Decodes the body of a successful response from JSON.
    ///
    /// # Errors
    /// As [`success`](Self::success), and if the body can't be decoded as `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_slice(self.success()?).map_err(|error| format!("the server's answer is unexpected: {error}"))
    }
}

/// An HTTP request or response as exchanged with the node: `name: value` lines, an empty line, and the body.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(super) lines: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Message {
    #[track_caller]
    fn with(mut self, name: &str, value: &str) -> Self {
        check_value(name, value);
        self.lines.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.lines.iter().find(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// Completes a request as the author wrote it. Forbids retries once it may have arrived, unless its method or the
    /// author's idempotency key makes them safe. Then adds `default_key`, if the request changes something and has no key.
    ///
    /// Only the author knows whether the server honours keys, so `default_key` permits no retries.
    pub(crate) fn complete(&mut self, default_key: Option<String>) {
        let Some(method) = self.get(":method") else { return };
        let (is_read, is_idempotent) = (matches!(method, "GET" | "HEAD"), IDEMPOTENT_METHODS.contains(&method));
        let own_key = self.lines.iter().find(|(name, _)| name.eq_ignore_ascii_case(KEY_HEADER)).map(|(_, key)| key);
        let needs_key = !is_read && own_key.is_none();
        if !is_idempotent && own_key.is_none_or(|key| key.trim().is_empty()) {
            self.lines.push((":attempts".to_owned(), "at-most-once".to_owned()));
        }
        self.lines.extend(default_key.filter(|_| needs_key).map(|key| (KEY_HEADER.to_owned(), key)));
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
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

/// Panics if `value` contains a control character, which could inject another header line.
#[track_caller]
pub(super) fn check_value(name: &str, value: &str) {
    assert!(!value.contains(char::is_control), "the value of {name} contains a control character: {value:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn only_the_method_or_the_authors_key_permits_retries() {
        for (head, may_repeat) in [
            (":method: POST", false),
            (":method: PATCH", false),
            (":method: MOVE", false),
            (":method: POST\nidempotency-key:  ", false),
            (":method: POST\nIdempotency-Key: mine", true),
            (":method: PUT", true),
            (":method: GET", true),
        ] {
            let mut request = Message::parse(head.as_bytes());
            request.complete(Some("default".to_owned()));
            assert_eq!(request.get(":attempts").is_none(), may_repeat, "{head}");
        }
    }

    #[test]
    fn failure_says_whether_the_request_may_have_arrived() {
        assert!(Answer::failed("late").may_have_arrived() && Answer::new(500, "").may_have_arrived());
        assert!(!Answer::read(b":error: refused\n:arrived: no\n\n").may_have_arrived());
    }
}
