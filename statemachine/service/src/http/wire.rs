//! The encoding of HTTP requests and responses between a node and a module (docs/reference/guest-abi.md): a line of
//! JSON, and then the body's bytes. Nodes compile this file too.

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The method that takes HTTP requests. It is no identifier, so no method of an author can have this name.
pub const METHOD: &str = "$routes";
/// The bytes with which each call of [`METHOD`] begins.
pub const PREFIX: &[u8] = b"{\"$routes\":";
/// The prefix of the user as which a node calls a route. No authentication method yields such a name.
pub const USER_PREFIX: &str = "route:";
/// The beginning of a module's `invalid` for a retry whose response was evicted.
pub const KEY_SPENT: &str = "a call with this idempotency key was executed already";
/// The beginning of a module's `invalid` for a call whose new key it can't store.
pub const KEYS_FULL: &str = "the service stores too many idempotency keys";
/// The remedy for a `[[webhook]]` table whose path the module doesn't declare.
const DECLARE_SIGNED: &str = "add this path to `signed` of the service's `routes`, so that no node runs it unsigned. \
    docs/changelog.md has the step, under \"Webhooks and signed routes\"";
/// Cookie name prefixes that are reserved for the node's logins, also after `__Host-` or `__Secure-`.
const NODE_COOKIES: [&str; 2] = ["replicator-login", "replicator-logged-out"];
/// Maximum number of headers in a module's response.
const HEADERS_MAX: usize = 100;
/// Maximum length of a header's name in the crate `http`, with which nodes respond.
const NAME_BYTES_MAX: usize = (64 << 10) - 1;

pub type Headers = Vec<(String, String)>;

/// The field `routes` of a module's interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteSettings {
    /// The path prefixes that the module handles.
    pub paths: Vec<String>,
    /// The names of the parameters and fields that contain passwords.
    pub passwords: Vec<String>,
    /// The names of the headers, cookies, parameters and fields that contain tokens.
    pub tokens: Vec<String>,
    /// The names of the other cookies that the module gets.
    pub cookies: Vec<String>,
    /// The path prefixes that take only requests whose signature a node has verified.
    pub signed: Vec<String>,
}

impl Default for RouteSettings {
    fn default() -> Self {
        let tokens = vec!["authorization".to_owned()];
        Self { paths: Vec::new(), passwords: Vec::new(), tokens, cookies: Vec::new(), signed: Vec::new() }
    }
}

impl RouteSettings {
    /// Whether `path` is one of `paths`, or below one. Paths below `/v1` belong to the node.
    pub fn contains(&self, path: &str) -> bool {
        !is_reserved(path) && self.paths.iter().any(|prefix| is_below(path, prefix))
    }

    /// Returns the longest `signed` prefix that covers `path`.
    pub fn signed_path(&self, path: &str) -> Option<&str> {
        longest_prefix(self.signed.iter().map(String::as_str), path)
    }

    /// Checks that a request for `path` has a signature if, and only if, the module demands one. `signed_for` is the
    /// `path` of the `[[webhook]]` table by which a node has verified the request, if any.
    ///
    /// # Errors
    /// The status and the text of the response.
    pub fn check_signer(&self, path: &str, signed_for: Option<&str>) -> Result<(), (u16, String)> {
        match (self.signed_path(path), signed_for) {
            (None, None) => Ok(()),
            (Some(declared), Some(table)) if normalize(declared) == normalize(table) => Ok(()),
            (Some(declared), None) => {
                Err((401, format!("{declared} takes only requests whose signature a node has checked")))
            }
            (_, Some(table)) => Err((500, format!("a node has a [[webhook]] for {table}: {DECLARE_SIGNED}"))),
        }
    }

    /// # Errors
    /// If a path can never match, or a name is ambiguous.
    pub fn check(&self) -> Result<(), String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
        let mut all = self.paths.iter().chain(&self.signed);
        if let Some(path) = all.find(|path| !path.starts_with('/') || !path.bytes().all(is_plain)) {
            return Err(format!("the path {path:?} of `routes` must be a prefix such as \"/api\", without patterns"));
        }
        if let Some(path) = self.paths.iter().find(|path| is_reserved(path)) {
            return Err(format!("the path {path:?} of `routes` belongs to the node, as all below /v1 do"));
        }
        if let Some(path) = self.signed.iter().find(|path| !self.contains(path)) {
            return Err(format!("the `signed` path {path:?} of `routes` isn't among its `paths`, or below one"));
        }
        match self.passwords.iter().find(|name| self.tokens.iter().any(|token| token.eq_ignore_ascii_case(name))) {
            Some(name) => Err(format!("{name:?} is among both the `passwords` and the `tokens` of `routes`")),
            None => Ok(()),
        }
    }
}

/// Whether `path` belongs to the node's HTTP API, which ignores leading slashes, or to its gRPC services.
pub fn is_reserved(path: &str) -> bool {
    let services = ["/replicator.v1.", "/replicator.peer.", "/grpc."];
    is_below(path.trim_start_matches('/'), "v1") || services.iter().any(|prefix| path.starts_with(prefix))
}

/// Whether `path` is `prefix`, or continues it with further segments.
pub fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the longest of `prefixes` that `path` equals or is below. Routers may ignore escapes, letter case and empty
/// segments, so these don't count.
pub fn longest_prefix<'a>(prefixes: impl Iterator<Item = &'a str>, path: &str) -> Option<&'a str> {
    prefixes.filter(|prefix| is_below(&normalize(path), &normalize(prefix))).max_by_key(|prefix| prefix.len())
}

/// Decodes a path, drops its empty segments, and folds its letter case.
fn normalize(path: &str) -> String {
    let path = percent_decode_str(path).decode_utf8_lossy().to_lowercase();
    path.split('/').filter(|segment| !segment.is_empty()).flat_map(|segment| ["/", segment]).collect()
}

/// An HTTP request without its body.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestHead {
    pub verb: String,
    /// The URL's scheme, host and port.
    pub origin: String,
    pub path: String,
    pub query: String,
    pub headers: Headers,
    /// The webhook's method. None for a route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub webhook: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub once: Option<Once>,
    /// The stand-ins of the request's passwords.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub passwords: Vec<String>,
    /// The results of the [`Need`]s of earlier rounds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hashes: Vec<Hashed>,
    /// The stand-ins of new secrets, which the module may hand out as tokens.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<String>,
    /// Seeds the random numbers of a query, which has no log entry.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub seed: String,
}

/// A request's `Idempotency-Key`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Once {
    pub key: String,
    /// A hash of the caller's tokens, which tells apart the callers that only the module knows.
    pub scope: String,
    /// A hash of what a retry must repeat: the verb, the URL, the cookies and the body, without passwords.
    pub fingerprint: String,
}

/// A module's request that the node hash a password, or compare it with `hash`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Need {
    /// An index into [`RequestHead::passwords`].
    pub password: usize,
    pub hash: Option<String>,
}

/// The result of a [`Need`]. The hash of a wrong password appears nowhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hashed {
    pub need: Need,
    /// A hash of the password: the new hash, or the need's hash if the password matches it.
    pub hash: Option<String>,
}

/// An HTTP response without its body.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ResponseHead {
    pub status: u16,
    #[serde(default)]
    pub headers: Headers,
    /// The body, from a module that takes webhooks in the JSON form.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// The body if it isn't UTF-8, from such a module or in a trap's message.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub body_hex: String,
    /// The log lines of a call that was rolled back with its output.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub logs: String,
}

impl ResponseHead {
    /// Validates the status and the headers. A route does so before it commits, and a node before it sends them.
    ///
    /// # Errors
    /// If the status or a header would break the connection, or a cookie is one of the node's.
    pub fn check(&self) -> Result<(), String> {
        let invalid = |what: &str| Err(format!("the method's answer has an invalid {what}"));
        if !(200..600).contains(&self.status) {
            return invalid("status");
        }
        if self.headers.len() > HEADERS_MAX {
            return invalid("number of headers");
        }
        for (name, value) in &self.headers {
            // RFC 9110, 5.1 and 5.5, restricts a header name's characters, and forbids controls except tab in a value.
            let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
            let is_control = |byte: u8| byte.is_ascii_control() && byte != b'\t';
            let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_token);
            if !is_name || value.bytes().any(is_control) {
                return invalid(&format!("header {name:?}"));
            }
            if name.eq_ignore_ascii_case("set-cookie") && value.split(';').next().is_some_and(has_node_cookie) {
                return invalid("cookie: names such as `replicator-login` are the node's");
            }
        }
        Ok(())
    }
}

/// Returns the cookie names in `part`, one semicolon-delimited segment of a cookie header: `a` for `a=b`.
///
/// There are several names if a proxy has joined headers as `a=b, c=d`. A browser sends the nameless cookie `=a=b` back
/// as `a=b`, so its name counts as `a`.
pub fn cookie_names(part: &str) -> impl Iterator<Item = &str> {
    part.split(',').filter_map(|cookie| Some(cookie.trim_start_matches([' ', '\t', '=']).split_once('=')?.0.trim_end()))
}

/// Whether one of the [`cookie_names`] in `part` is reserved for the node's cookies.
pub fn has_node_cookie(part: &str) -> bool {
    cookie_names(part).map(str::to_ascii_lowercase).any(|name| {
        let name = name.trim_start_matches("__host-").trim_start_matches("__secure-");
        NODE_COOKIES.iter().any(|reserved| name.starts_with(reserved))
    })
}

/// The JSON with which a module's response begins.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Ok(ResponseHead),
    /// The call has changed nothing.
    Error(ResponseHead),
    /// The call has changed nothing, and must be repeated with the result of the need.
    Needs(Need),
}

pub fn encode_request(head: &RequestHead, body: &[u8]) -> Vec<u8> {
    [PREFIX, &serde_json::to_vec(head).expect("a head is JSON"), b"}\n", body].concat()
}

/// Returns None if `request` isn't a valid call of [`METHOD`].
pub fn decode_request(request: &[u8]) -> Option<(RequestHead, &[u8])> {
    let (json, body) = split_line(request.strip_prefix(PREFIX)?);
    Some((serde_json::from_slice(json.strip_suffix(b"}")?).ok()?, body))
}

pub fn encode_response(outcome: &Outcome, body: &[u8]) -> Vec<u8> {
    [&serde_json::to_vec(outcome).expect("a head is JSON"), &b"\n"[..], body].concat()
}

/// Returns the outcome and the body. None if `response` is no HTTP response, such as `{"invalid": …}`.
pub fn decode_response(response: &[u8]) -> Option<(Outcome, Vec<u8>)> {
    // A webhook in a module that was written without the SDK may spread its JSON over several lines.
    let mut values = serde_json::Deserializer::from_slice(response).into_iter();
    let mut outcome = values.next()?.ok()?;
    let body = match &mut outcome {
        Outcome::Ok(head) | Outcome::Error(head) if !head.body_hex.is_empty() => {
            base16ct::mixed::decode_vec(std::mem::take(&mut head.body_hex)).ok()?
        }
        Outcome::Ok(head) | Outcome::Error(head) if !head.body.is_empty() => std::mem::take(&mut head.body).into(),
        _ => split_line(&response[values.byte_offset()..]).1.to_vec(),
    };
    Some((outcome, body))
}

/// Returns the HTTP status for a module's response `{"invalid": …}`.
pub fn status_of_invalid(response: &[u8]) -> u16 {
    match response.strip_prefix(br#"{"invalid":""#) {
        Some(why) if why.starts_with(KEY_SPENT.as_bytes()) => 409,
        Some(why) if why.starts_with(KEYS_FULL.as_bytes()) => 429,
        _ => 400,
    }
}

/// Parses a response in JSON, for tools and tests. The body of an HTTP response becomes a field of its head.
pub fn read_response(response: &[u8]) -> Option<Value> {
    serde_json::from_slice(response).ok().or_else(|| match decode_response(response)? {
        (Outcome::Ok(head), body) => Some(json!({ "ok": with_body(json!(head), &body) })),
        (Outcome::Error(head), body) => Some(json!({ "error": with_body(json!(head), &body) })),
        (needs @ Outcome::Needs(_), _) => Some(json!(needs)),
    })
}

/// Describes a webhook as the JSON that modules of release 0.7 and earlier take.
pub fn webhook_json(head: &RequestHead, body: &[u8]) -> Value {
    with_body(json!({ "verb": head.verb, "query": head.query, "headers": head.headers }), body)
}

/// Adds `body` to the JSON object `head`: as `body` if it is UTF-8, and otherwise as `body_hex`.
pub fn with_body(mut head: Value, body: &[u8]) -> Value {
    match str::from_utf8(body) {
        Ok(text) => head["body"] = text.into(),
        Err(_) => head["body_hex"] = base16ct::lower::encode_string(body).into(),
    }
    head
}

fn split_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    bytes.iter().position(|byte| *byte == b'\n').map_or((bytes, &[]), |end| (&bytes[..end], &bytes[end + 1..]))
}

/// Returns the first value of a header. Case doesn't matter.
pub fn find_header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}
