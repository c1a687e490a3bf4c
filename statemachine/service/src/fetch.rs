//! Outgoing HTTP requests (*fetches*) and their responses.

mod escaping;
mod message;

use std::time::Duration;

use serde::Serialize;

pub use self::message::Answer;
pub(crate) use self::message::Message;
use crate::{
    Context, TimerId,
    context::Later,
    placeholders::{self, Field, Json},
};

/// An HTTP request to another server. [`Context::fetch`] sends it.
///
/// `{secret:NAME}` in the URL or in a header stands for a secret. The node that sends the request fills it in, so the
/// secret is neither in the module nor in the log. A user and password in the URL, as in
/// `https://ann:{secret:mail}@mail.example/send`, are sent as basic authentication.
///
/// A string computed at run time may contain user input. So a placeholder is substituted only in a string literal that
/// is the whole URL, or a whole value of a header, [`query`](Self::query), [`form`](Self::form) or
/// [`json`](Self::json), and where [`secrets_in`](Self::secrets_in) declares it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The HTTP headers, and pseudo-headers such as `:method` and `:url`.
    lines: Vec<Field>,
    query: Vec<Field>,
    body: Body,
    /// The body's media type, unless a `content-type` header overrides it.
    content_type: Option<&'static str>,
    /// Where the author has declared secret placeholders, with one entry per placeholder: a header or field name,
    /// `:url` or `:body`.
    secret_places: Vec<String>,
    /// The idempotency key that the cluster gave an earlier copy of this request.
    earlier_key: Option<String>,
}

/// No type implements this trait, so that a call of `at_most_once` fails to compile, with the remedy.
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "delete `.at_most_once()`: a POST or PATCH is now repeated only if you give it an `Idempotency-Key`",
    label = "delete this call",
    note = "docs/changelog.md has the step, under \"Requests to other servers\""
)]
pub trait AtMostOnce {}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    Bytes(Vec<u8>),
    Form(Vec<Field>),
    Json(Json),
}

impl Request {
    /// Creates a request with any HTTP method. The URL is parsed as browsers and the crate `url` parse it.
    ///
    /// # Panics
    /// If the method contains a control character, such as a line end.
    #[must_use]
    #[track_caller]
    pub fn new(method: &str, url: &str) -> Self {
        let (lines, query, body) = (Vec::new(), Vec::new(), Body::Bytes(Vec::new()));
        let empty = Self { lines, query, body, content_type: None, secret_places: Vec::new(), earlier_key: None };
        let mut request = empty.with(":method", method);
        request.lines.push(Field { value: escaping::without_controls(url), ..Field::new(":url", url) });
        request
    }

    /// Registers the memory of `text` as a string literal, whose secret placeholders are trusted. For script
    /// interpreters, whose literals are on the heap.
    #[doc(hidden)]
    pub fn add_literal(text: &'static str) {
        placeholders::add_literal(text);
    }

    /// Creates a GET request.
    #[must_use]
    pub fn get(url: &str) -> Self {
        Self::new("GET", url)
    }

    /// Creates a POST request.
    #[must_use]
    pub fn post(url: &str) -> Self {
        Self::new("POST", url)
    }

    /// Creates a PUT request.
    #[must_use]
    pub fn put(url: &str) -> Self {
        Self::new("PUT", url)
    }

    /// Creates a DELETE request.
    #[must_use]
    pub fn delete(url: &str) -> Self {
        Self::new("DELETE", url)
    }

    /// Sets a header, replacing any earlier header with this name.
    ///
    /// # Panics
    /// If `name` isn't a valid header name, or `value` contains a control character. This prevents header injection.
    #[must_use]
    #[track_caller]
    pub fn header(self, name: &str, value: &str) -> Self {
        let is_name = |c: u8| c.is_ascii_alphanumeric() || b"-_.".contains(&c);
        assert!(!name.is_empty() && name.bytes().all(is_name), "{name:?} isn't the name of a header");
        self.with(name, value)
    }

    /// Percent-encodes `parameters`, and appends them to the URL's query string.
    #[must_use]
    pub fn query(mut self, parameters: &[(&str, &str)]) -> Self {
        self.query.extend(parameters.iter().map(|(name, value)| Field::new(name, value)));
        self
    }

    /// Sets the body to raw bytes.
    #[must_use]
    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: Body::Bytes(body.into()), ..self }
    }

    /// Sets the body to `value`, encoded as JSON.
    #[must_use]
    pub fn json(self, value: &impl Serialize) -> Self {
        Self { body: Body::Json(Json::new(value)), content_type: Some("application/json"), ..self }
    }

    /// Sets the body to a URL-encoded form.
    #[must_use]
    pub fn form(self, fields: &[(&str, &str)]) -> Self {
        let body = Body::Form(fields.iter().map(|(name, value)| Field::new(name, value)).collect());
        Self { body, content_type: Some("application/x-www-form-urlencoded"), ..self }
    }

    /// Sets how long the cluster tries to get a response. Time spent queued behind other requests doesn't count.
    /// Default: ten minutes.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        self.with(":timeout-ms", &timeout.as_millis().to_string())
    }

    #[doc(hidden)]
    #[must_use]
    pub fn at_most_once(self) -> Self
    where
        for<'a> &'a Self: AtMostOnce,
    {
        self
    }

    /// Reuses the idempotency key that the cluster gave an earlier copy. Unlike a header that the author sets, this key
    /// permits no retries.
    #[doc(hidden)]
    #[must_use]
    pub fn with_earlier_key(self, earlier_key: Option<String>) -> Self {
        Self { earlier_key, ..self }
    }

    /// Declares one secret placeholder in a raw or JSON body, like [`secrets_in`](Self::secrets_in).
    #[must_use]
    pub fn secrets_in_body(self) -> Self {
        self.secrets_in(":body")
    }

    /// Declares one secret placeholder in a string computed at run time. `place` is the name of a header,
    /// [`query`](Self::query) parameter or body field, or `":url"`. Call this once per placeholder. If user input adds
    /// a further placeholder there, the request fails.
    #[must_use]
    pub fn secrets_in(mut self, place: &str) -> Self {
        self.secret_places.push(place.to_owned());
        self
    }

    /// Sets a header or pseudo-header, replacing any earlier value.
    #[track_caller]
    fn with(mut self, name: &str, value: &str) -> Self {
        message::check_value(name, value);
        self.lines.retain(|line| !line.name.eq_ignore_ascii_case(name));
        self.lines.push(Field::new(name, value));
        self
    }
}

impl Context<'_> {
    /// Sends an HTTP request to another server, and runs the timer `call` with the response, an [`Answer`].
    ///
    /// The request is sent after this call has succeeded: if the call is rolled back, nothing is sent. The timer is
    /// called once. The node's configuration must allow the host.
    ///
    /// The cluster retries until it gets a response or the request times out. But a POST or PATCH that
    /// [may have arrived](Answer::may_have_arrived) is retried only if you have set the header `Idempotency-Key`.
    ///
    /// # Panics
    /// In a query, which can't change anything.
    #[track_caller]
    pub fn fetch(&mut self, mut request: Request, call: impl Later) -> TimerId {
        let earlier_key = request.earlier_key.take();
        let (message, warning) = request.escape();
        if let Some(warning) = warning {
            self.log(&warning);
        }
        self.begin_fetch(message, earlier_key, call)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn literal(text: &str) -> &'static str {
        let text: &'static str = text.to_owned().leak();
        Request::add_literal(text);
        text
    }

    #[test]
    fn request_is_written_line_by_line() {
        let request = Request::post("https://sms.example/send")
            .header("authorization", literal("Bearer {secret:sms}"))
            .timeout(Duration::from_secs(5))
            .form(&[("to", "+49 30"), ("text", "ä&b")]);
        let expected = ":method: POST\n:url: https://sms.example/send\nauthorization: Bearer {secret:sms}\n\
                        :timeout-ms: 5000\ncontent-type: application/x-www-form-urlencoded\n\nto=%2B49+30&text=%C3%A4%26b";
        let (message, _) = request.escape();
        assert_eq!(String::from_utf8(message.encode()).unwrap(), expected);
        assert_eq!(Message::parse(&message.encode()), message);
    }

    #[test]
    fn parameters_are_encoded_and_appended() {
        for (url, expected) in [("/a", "/a?"), ("/a?", "/a?"), ("/a?b=1#top", "/a?b=1&")] {
            let (message, _) =
                Request::get(url).query(&[("q", "Köln & 1+1")]).query(&[("k", literal("{secret:k}"))]).escape();
            assert_eq!(message.get(":url").unwrap(), format!("{expected}q=K%C3%B6ln%20%26%201%2B1&k={{secret:k}}"));
        }
    }

    #[test]
    fn header_that_is_set_twice_is_sent_once() {
        let request = Request::post("/").header("Content-Type", "a/b").json(&1).header("x-a", "1").header("X-A", "2");
        assert_eq!(request.escape().0.encode(), b":method: POST\n:url: /\nContent-Type: a/b\nX-A: 2\n\n1");
    }

    #[test]
    #[should_panic(expected = "contains a control character")]
    fn text_of_a_user_adds_no_header() {
        let _ = Request::get("https://mail.example").header("subject", "hi\nbcc: all");
    }
}
