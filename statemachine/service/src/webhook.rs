//! Incoming HTTP requests to `#[webhook]` methods, and their responses.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Context, Source,
    context::{hex, json},
};

/// An HTTP request to `/v1/webhook/METHOD`. A method marked `#[webhook]` gets it, and returns a [`Response`].
///
/// The request is stored in the replicated log, so the node strips cookies, the verified signature, and its own tokens.
/// Everything else is logged, including passwords: let people log in with accounts or a provider instead.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Webhook {
    verb: String,
    query: String,
    headers: Vec<(String, String)>,
    #[serde(flatten)]
    body: Body,
    /// Derived from the log entry's authenticated user, never from the request, which any client can forge.
    #[serde(skip)]
    is_signed: bool,
}

impl Webhook {
    /// Returns the HTTP method, such as `POST`. A `HEAD` arrives as `GET`.
    #[must_use]
    pub fn verb(&self) -> &str {
        &self.verb
    }

    /// Whether the node has verified the request's signature. Always true except in a `#[webhook(unsigned)]` method.
    #[must_use]
    pub fn is_signed(&self) -> bool {
        self.is_signed
    }

    /// Returns the first value of a header. Case doesn't matter.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    /// Returns all headers. Their names are in lower case.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the first value of a parameter in the URL, decoded.
    #[must_use]
    pub fn parameter(&self, name: &str) -> Option<String> {
        self.parameters().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the names and values of all parameters in the URL, decoded.
    pub fn parameters(&self) -> impl Iterator<Item = (String, String)> {
        pairs(self.query.as_bytes())
    }

    /// Returns the first value of a field, if the body is a form as Slack and Twilio send it.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<String> {
        self.fields().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Returns the names and values of all fields, if the body is a form.
    pub fn fields(&self) -> impl Iterator<Item = (String, String)> {
        pairs(self.body())
    }

    /// Returns the exact bytes of the body.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body.0
    }

    /// Decodes the body from JSON.
    ///
    /// # Errors
    /// If the body can't be decoded as `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_slice(self.body()).map_err(|error| format!("the body is unexpected: {error}"))
    }

    /// Creates a request for a test, as if the node had checked its signature. `query` is the URL's part after `?`.
    #[must_use]
    pub fn new(verb: &str, query: &str, body: impl Into<Vec<u8>>) -> Self {
        let (verb, query) = (verb.to_owned(), query.to_owned());
        Self { verb, query, headers: Vec::new(), body: Body(body.into()), is_signed: true }
    }

    /// Creates a POST request without parameters, as [`new`](Self::new) does.
    #[must_use]
    pub fn post(body: impl Into<Vec<u8>>) -> Self {
        Self::new("POST", "", body)
    }

    /// Adds a header to a test's request.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.to_owned()));
        self
    }

    /// Removes the signature from a test's request.
    #[must_use]
    pub fn unsigned(self) -> Self {
        Self { is_signed: false, ..self }
    }
}

/// The HTTP response to a [`Webhook`]. A string converts to a response with that body, and `()` to an empty response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The HTTP status. None means 200, or 400 if the method returns the response as an `Err`.
    pub status: Option<u16>,
    headers: Vec<(String, String)>,
    #[serde(flatten)]
    body: Body,
}

impl Response {
    /// Creates a response with a body of this media type, such as `text/xml`.
    #[must_use]
    pub fn new(media_type: &str, body: impl Into<Vec<u8>>) -> Self {
        Self { body: Body(body.into()), ..Self::default() }.with_header("content-type", media_type)
    }

    /// Creates a response with a value as JSON.
    #[must_use]
    pub fn json(value: &impl Serialize) -> Self {
        Self::new("application/json", json(value))
    }

    /// Sets the status, from 200 to 599.
    #[must_use]
    pub fn with_status(self, status: u16) -> Self {
        Self { status: Some(status), ..self }
    }

    /// Adds a header. The node responds with 500 if the header is invalid or connection-level, such as
    /// `content-length`.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Returns the first value of a header. Case doesn't matter.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    /// Returns the body.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body.0
    }
}

impl From<()> for Response {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl From<String> for Response {
    fn from(text: String) -> Self {
        Self { body: Body(text.into()), ..Self::default() }
    }
}

impl From<&str> for Response {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl Context<'_> {
    /// Returns the request to pass to the webhook `method`. If a required signature is missing, responds with 401 and
    /// returns None.
    #[doc(hidden)]
    pub fn admit_webhook(&mut self, method: &str, may_be_unsigned: bool, webhook: Webhook) -> Option<Webhook> {
        let sender = self.login().filter(|user| matches!(user.source(), Source::Webhook(_)));
        let is_signed = sender.is_some_and(|sender| sender.subject() == method);
        if !is_signed {
            self.user = None; // Any page can make a browser send a webhook with the login of its user.
        }
        if is_signed || may_be_unsigned {
            return Some(Webhook { is_signed, ..webhook });
        }
        self.fail(
            &Response::from(format!("{method} takes only webhooks whose signature a node has checked"))
                .with_status(401),
        );
        None
    }

    /// Responds with the result of a webhook method. An `Err` rolls back all changes of the call.
    #[doc(hidden)]
    pub fn answer_webhook(&mut self, result: Result<impl Into<Response>, impl Into<Response>>) {
        let or_status = |response: Response, status| Response { status: response.status.or(Some(status)), ..response };
        match result {
            Ok(response) => self.reply(&or_status(response.into(), 200)),
            Err(response) => self.refuse(&or_status(response.into(), 400)),
        }
    }
}

#[cfg(not(target_arch = "wasm32"))]
impl<S: crate::Service> crate::testing::Harness<S> {
    /// Calls a webhook's method as a node does.
    #[doc(hidden)]
    pub fn call_webhook(&mut self, method: &str, webhook: &Webhook) -> Response {
        let sender = webhook.is_signed.then(|| crate::User::from(&*format!("webhook:test#{method}")));
        let arguments = &[("webhook", json(webhook))];
        let call = crate::testing::TypedCall { method, is_request: true, arguments, returns_result: true };
        let (Ok(response) | Err(response)) =
            self.call_typed::<Result<Response, Response>>(sender.as_ref().into(), call);
        response
    }
}

/// The bytes of a request or a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedBody", into = "EncodedBody")]
struct Body(Vec<u8>);

/// The JSON form of a body: `body` if it is valid UTF-8, and otherwise `body_hex`.
#[derive(Serialize, Deserialize)]
struct EncodedBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_hex: Option<String>,
}

impl From<Body> for EncodedBody {
    fn from(Body(bytes): Body) -> Self {
        match String::from_utf8(bytes) {
            Ok(text) => Self { body: Some(text), body_hex: None },
            Err(error) => Self { body: None, body_hex: Some(hex(error.as_bytes())) },
        }
    }
}

impl From<EncodedBody> for Body {
    fn from(encoded: EncodedBody) -> Self {
        Self(match encoded.body_hex {
            Some(digits) => digits.as_bytes().chunks(2).map_while(hex_byte).collect(),
            None => encoded.body.unwrap_or_default().into_bytes(),
        })
    }
}

fn find_header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

/// Decodes one byte from the first two hex digits of `text`.
fn hex_byte(text: &[u8]) -> Option<u8> {
    let digit = |at: usize| char::from(*text.get(at)?).to_digit(16);
    u8::try_from(digit(0)? * 16 + digit(1)?).ok()
}

/// Decodes a form, or the query of a URL: `a=1&b=2`.
fn pairs(form: &[u8]) -> impl Iterator<Item = (String, String)> {
    form.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()).map(|pair| {
        let mut parts = pair.splitn(2, |byte| *byte == b'=').map(decoded);
        (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
    })
}

fn decoded(mut text: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((first, rest)) = text.split_first() {
        let escaped = if *first == b'%' { hex_byte(rest) } else { None };
        bytes.push(escaped.unwrap_or(if *first == b'+' { b' ' } else { *first }));
        text = if escaped.is_some() { &rest[2..] } else { rest };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
