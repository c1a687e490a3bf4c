//! HTTP requests to other servers, and their answers.

mod message;

use std::time::Duration;

use serde::Serialize;

pub use self::message::Answer;
pub(crate) use self::message::Message;
use crate::{
    Context, TimerId,
    context::Later,
    placeholders::{Field, Json, PLACEHOLDER, encode_fields, escape_header, escape_url},
};

/// An HTTP request to another server. [`Context::fetch`] sends it.
///
/// `{secret:NAME}` in the URL or in a header stands for a secret. The node that sends the request fills it in, so the
/// secret is neither in the module nor in the log. A user and password in the URL, as in
/// `https://ann:{secret:mail}@mail.example/send`, are sent as basic authentication.
///
/// A text that is computed at run time may come from a user. So its placeholders count only in places for credentials,
/// such as the header `authorization`, and are sent as text elsewhere. A string literal may have them anywhere, also as
/// a value in [`query`](Self::query), [`form`](Self::form) and [`json`](Self::json). [`secrets_in`](Self::secrets_in)
/// allows further places.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The headers, and the lines whose names begin with a colon.
    lines: Vec<Field>,
    query: Vec<Field>,
    body: Body,
    /// The type of the body, unless a header names another one.
    content_type: Option<&'static str>,
    /// Names of the lines and fields in which the author allows any placeholder.
    secret_places: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    Bytes(Vec<u8>),
    Form(Vec<Field>),
    Json(Json),
}

impl Request {
    /// Creates a request with another method than those below.
    ///
    /// # Panics
    /// If the method or the URL contains a control character, such as a line end.
    #[must_use]
    #[track_caller]
    pub fn new(method: &str, url: &str) -> Self {
        let body = Body::Bytes(Vec::new());
        let empty = Self { lines: Vec::new(), query: Vec::new(), body, content_type: None, secret_places: Vec::new() };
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

    /// Sets a header. It replaces an earlier one with this name.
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

    /// Encodes parameters, and appends them to those of the URL.
    #[must_use]
    pub fn query(mut self, parameters: &[(&str, &str)]) -> Self {
        self.query.extend(parameters.iter().map(|(name, value)| Field::new(name, value)));
        self
    }

    /// Sends these bytes.
    #[must_use]
    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: Body::Bytes(body.into()), ..self }
    }

    /// Sends a value as JSON.
    #[must_use]
    pub fn json(self, value: &impl Serialize) -> Self {
        Self { body: Body::Json(Json::new(value)), content_type: Some("application/json"), ..self }
    }

    /// Sends the fields of a form.
    #[must_use]
    pub fn form(self, fields: &[(&str, &str)]) -> Self {
        let body = Body::Form(fields.iter().map(|(name, value)| Field::new(name, value)).collect());
        Self { body, content_type: Some("application/x-www-form-urlencoded"), ..self }
    }

    /// Sets how long the cluster tries to get an answer, if it gets none or the server has a problem. Waiting behind
    /// other requests doesn't count. Default: ten minutes.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        self.with(":timeout-ms", &timeout.as_millis().to_string())
    }

    /// Never repeats the request once it may have arrived, even if the primary changes. This is for servers that ignore
    /// `Idempotency-Key`. [`Answer::may_have_arrived`] tells after a failure whether it is safe to try again.
    #[must_use]
    pub fn at_most_once(self) -> Self {
        self.with(":attempts", "at-most-once")
    }

    /// Fills in all secrets in a body of bytes or JSON. Never do this with a text that a user has written: the user
    /// could write `{secret:NAME}`.
    #[must_use]
    pub fn secrets_in_body(self) -> Self {
        self.with(":secrets", "body")
    }

    /// Fills in all secrets in the header, the parameter of [`query`](Self::query) or the field of the body with this
    /// name, or in the URL if `place` is `":url"`. Never do this with a text that a user has written.
    #[must_use]
    pub fn secrets_in(mut self, place: &str) -> Self {
        self.secret_places.push(place.to_owned());
        self
    }

    /// Sets a line, and removes an earlier one with this name.
    #[track_caller]
    fn with(mut self, name: &str, value: &str) -> Self {
        message::check_value(name, value);
        self.lines.retain(|line| !line.name.eq_ignore_ascii_case(name));
        self.lines.push(Field::new(name, value));
        self
    }

    /// Returns the message for the node, in which placeholders that a user may have written are escaped. Also returns
    /// the name of a line or field that had one.
    fn escape(self) -> (Message, Option<String>) {
        let Self { mut lines, query, body, content_type, secret_places } = self;
        let is_trusted =
            |field: &Field| field.is_literal || secret_places.iter().any(|name| name.eq_ignore_ascii_case(&field.name));
        let mut changed = None;
        let mut keeps = |field: &Field| {
            if !is_trusted(field) {
                changed = Some(field.name.clone());
            }
            is_trusted(field)
        };
        let has_line = |name: &str| lines.iter().any(|line| line.name.eq_ignore_ascii_case(name));
        let (fills_whole_body, has_type) = (has_line(":secrets"), has_line("content-type"));
        // Only forms agree that `+` is a space.
        let query = encode_fields(&query, &mut keeps).replace('+', "%20");
        let (fills_fields, body) = match body {
            Body::Bytes(bytes) => (false, bytes),
            Body::Form(fields) => {
                let form = encode_fields(&fields, &mut keeps);
                (form.contains(PLACEHOLDER), form.into())
            }
            Body::Json(json) if fills_whole_body => (false, json.plain().into()),
            Body::Json(json) => match json.escaped(&mut keeps) {
                Some(escaped) => (true, escaped.into()),
                None => (false, json.plain().into()),
            },
        };
        lines.extend(content_type.filter(|_| !has_type).map(|kind| Field::new("content-type", kind)));
        lines.extend((fills_fields && !fills_whole_body).then(|| Field::new(":secrets", "body")));

        let count: usize = lines.iter().map(|line| line.value.matches(PLACEHOLDER).count()).sum();
        let has_one_placeholder = count == 1 && !fills_fields && !fills_whole_body && !query.contains(PLACEHOLDER);
        for line in &mut lines {
            if !is_trusted(line) && line.value.contains(PLACEHOLDER) {
                let escaped = match line.name.as_str() {
                    ":url" => escape_url(&line.value, has_one_placeholder),
                    name => escape_header(name, &line.value),
                };
                if escaped != line.value {
                    (line.value, changed) = (escaped, Some(line.name.clone()));
                }
            }
            if line.name == ":url" && !query.is_empty() {
                let url = line.value.split('#').next().unwrap_or_default().trim_end_matches('&');
                let separator = url.split_once('?').map_or("?", |(_, own)| if own.is_empty() { "" } else { "&" });
                line.value = format!("{url}{separator}{query}");
            }
        }
        (Message { lines: lines.into_iter().map(|line| (line.name, line.value)).collect(), body }, changed)
    }
}

impl Context<'_> {
    /// Sends an HTTP request to another server, and calls a timer with the [`Answer`].
    ///
    /// The request is sent after this call has succeeded: if the call is undone, nothing is sent. The cluster repeats
    /// the request until there is an answer. So a server may get it several times, with the same `Idempotency-Key`,
    /// unless it is sent [at most once](Request::at_most_once). The timer is called once. The node's configuration must
    /// allow the host.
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
        let (message, _) = request.escape();
        assert_eq!(String::from_utf8(message.encode()).unwrap(), expected);
        assert_eq!(Message::parse(&message.encode()), message);
    }

    #[test]
    fn parameters_are_encoded_and_appended() {
        for (url, expected) in [("/a", "/a?"), ("/a?", "/a?"), ("/a?b=1#top", "/a?b=1&")] {
            let (message, _) = Request::get(url).query(&[("q", "Köln & 1+1")]).query(&[("k", "{secret:k}")]).escape();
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

    #[test]
    fn only_placeholders_of_the_author_reach_the_node() {
        // In native tests all texts count as literals.
        let computed = |mut request: Request| {
            request.lines.iter_mut().for_each(|line| line.is_literal = false);
            request
        };
        let sent = |request: Request, name| request.escape().0.get(name).unwrap().to_owned();
        let titled = || Request::get("https://a.example").header("Title", "{secret:k}");
        assert_eq!(sent(titled(), "Title"), "{secret:k}");
        assert_eq!(sent(computed(titled()), "Title"), "{secret:}k}");
        assert_eq!(computed(titled()).escape().1.as_deref(), Some("Title"));
        assert_eq!(sent(computed(titled().secrets_in("title")), "Title"), "{secret:k}");

        let hook = || computed(Request::post("https://a.example/{secret:k}"));
        assert_eq!(sent(hook(), ":url"), "https://a.example/{secret:k}");
        let form = hook().form(&[("key", "{secret:k}")]);
        assert_eq!(sent(form.clone(), ":secrets"), "body");
        for other in [hook().header("authorization", "{secret:k}"), hook().secrets_in_body(), form] {
            assert_eq!(sent(other.clone(), ":url"), "https://a.example/%7Bsecret:k}");
            assert_eq!(sent(other.secrets_in(":url"), ":url"), "https://a.example/{secret:k}");
        }
    }
}
