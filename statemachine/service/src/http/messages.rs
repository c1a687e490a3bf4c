//! The HTTP requests that routes and webhooks get, and their responses.

use std::mem::take;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    form,
    wire::{self, Outcome, RequestHead, ResponseHead, find_header},
};
use crate::context::json;

/// An HTTP request to `/v1/webhook/METHOD`. A method marked `#[webhook]` gets it, and returns a [`Response`].
///
/// The request is stored in the replicated log, so the node strips cookies, the verified signature, and its own tokens.
/// Everything else is logged, including passwords: let people log in with accounts, a provider or routes instead.
pub type Webhook = HttpRequest;

/// An HTTP request to a function that is marked `#[routes]` or `#[webhook]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpRequest {
    verb: String,
    #[serde(skip)]
    origin: String,
    #[serde(skip)]
    path: String,
    query: String,
    headers: Vec<(String, String)>,
    #[serde(flatten)]
    body: Body,
    /// Derived from the log entry's authenticated user, never from the request, which any client can forge.
    #[serde(skip)]
    is_signed: bool,
}

/// A field of a multipart form, or a file in it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FormPart<'a> {
    /// The name of the form's field.
    pub name: String,
    /// The file's name, as the client has sent it. None unless the part is a file.
    pub file_name: Option<String>,
    /// The part's `Content-Type`, as the client has sent it.
    pub media_type: Option<String>,
    /// The field's value, or the file's content.
    pub bytes: &'a [u8],
}

impl HttpRequest {
    /// Moves the request's fields out of `head`.
    pub(crate) fn of(head: &mut RequestHead, body: &[u8]) -> Self {
        let [verb, origin, path, query] = [&mut head.verb, &mut head.origin, &mut head.path, &mut head.query].map(take);
        Self {
            verb,
            origin,
            path,
            query,
            headers: take(&mut head.headers),
            body: Body(body.to_vec()),
            is_signed: false,
        }
    }

    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn head(&self) -> RequestHead {
        let [verb, origin, path, query] = [&self.verb, &self.origin, &self.path, &self.query].map(String::clone);
        RequestHead { verb, origin, path, query, headers: self.headers.clone(), ..RequestHead::default() }
    }

    pub(crate) fn signed(self, is_signed: bool) -> Self {
        Self { is_signed, ..self }
    }

    /// Returns the HTTP method, such as `POST`. A `HEAD` arrives at a webhook as `GET`.
    #[must_use]
    pub fn verb(&self) -> &str {
        &self.verb
    }

    /// Returns the whole URL of a route's request.
    #[must_use]
    pub fn url(&self) -> String {
        [&*self.origin, &self.path, if self.query.is_empty() { "" } else { "?" }, &self.query].concat()
    }

    /// Returns the path of a route's request, with its percent escapes: `/api/notes/a%20b`.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the decoded segments of the path: `["api", "notes", "a b"]`.
    #[must_use]
    pub fn segments(&self) -> Vec<String> {
        self.path.split('/').skip(1).map(|segment| percent_decode_str(segment).decode_utf8_lossy().into()).collect()
    }

    /// Whether the node has verified a webhook's signature. Always true in a `#[webhook]` method that isn't `unsigned`.
    /// A route learns of a signature from [`Route::user`](crate::Route::user).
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

    /// Returns the fields and files of a body of the type `multipart/form-data`.
    ///
    /// # Errors
    /// If the body is no such form.
    pub fn parts(&self) -> Result<Vec<FormPart<'_>>, String> {
        let parts = form::parts(self.header("content-type").unwrap_or_default(), self.body())?;
        let part = |form::Part { name, file_name, media_type, content }| FormPart {
            name,
            file_name,
            media_type,
            bytes: &self.body()[content],
        };
        Ok(parts.into_iter().map(part).collect())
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
        Self { verb, query, body: Body(body.into()), is_signed: true, ..Self::default() }
    }

    /// Creates a request to a route for a test. `target` is the path with its query, such as `/api/notes?tag=x`.
    #[must_use]
    pub fn to_route(verb: &str, target: &str, body: impl Into<Vec<u8>>) -> Self {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        Self { origin: "http://localhost".to_owned(), path: path.to_owned(), ..Self::new(verb, query, body).unsigned() }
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
        self.signed(false)
    }
}

/// The response to an [`HttpRequest`]. A string converts to a response with that body, and `()` to an empty response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The HTTP status. None means 200, or 400 if the method returns the response as an `Err`.
    pub status: Option<u16>,
    headers: Vec<(String, String)>,
    #[serde(flatten)]
    body: Body,
}

impl Response {
    #[doc(hidden)]
    #[must_use]
    pub fn of(head: ResponseHead, body: Vec<u8>) -> Self {
        Self { status: Some(head.status), headers: head.headers, body: Body(body) }
    }

    /// Converts a handler's result, and fills in the default status.
    #[doc(hidden)]
    pub fn of_result(result: Result<impl Into<Self>, impl Into<Self>>) -> Self {
        let (response, status) = result.map_or_else(|error| (error.into(), 400), |response| (response.into(), 200));
        Self { status: response.status.or(Some(status)), ..response }
    }

    pub(crate) fn head(&self) -> ResponseHead {
        ResponseHead { status: self.status.unwrap_or(200), headers: self.headers.clone(), ..ResponseHead::default() }
    }

    pub(crate) fn encode(&self, outcome: impl FnOnce(ResponseHead) -> Outcome) -> Vec<u8> {
        wire::encode_response(&outcome(self.head()), self.body())
    }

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

    /// Adds a header. If it is invalid, the client gets 500, and the call's changes stay.
    ///
    /// A connection-level header, such as `content-length`, is invalid for a webhook, and dropped for a route.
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

/// The bytes of a request or a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "EncodedBody", into = "EncodedBody")]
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
            Err(error) => Self { body: None, body_hex: Some(base16ct::lower::encode_string(error.as_bytes())) },
        }
    }
}

impl TryFrom<EncodedBody> for Body {
    type Error = &'static str;

    fn try_from(encoded: EncodedBody) -> Result<Self, Self::Error> {
        match encoded.body_hex {
            Some(digits) => base16ct::mixed::decode_vec(digits).map(Self).map_err(|_| "body_hex isn't hexadecimal"),
            None => Ok(Self(encoded.body.unwrap_or_default().into_bytes())),
        }
    }
}

/// Decodes a form, or the query of a URL: `a=1&b=2`.
fn pairs(text: &[u8]) -> impl Iterator<Item = (String, String)> {
    form_urlencoded::parse(text).into_owned()
}
