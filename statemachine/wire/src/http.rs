//! The encoding of HTTP requests and responses between a node and a module (docs/reference/guest-abi.md): a line of
//! JSON, and then bytes. A webhook is one logged call. A request to a route is an [`Exchange`] of several calls.

mod exchange;
mod paths;
mod used_keys;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

pub use self::{
    exchange::{Exchange, Progress, Rejection, Step},
    paths::{NODE_ENDPOINTS, RouteSettings, is_reserved, longest_prefix},
    used_keys::{KeyOwner, UsedKeys},
};

/// The method that takes webhooks, and in 0.8 took the requests to routes. It is no identifier, so no method of an author
/// can have this name.
pub const METHOD: &str = "$routes";
/// The bytes with which each call of [`METHOD`] begins.
pub const PREFIX: &[u8] = b"{\"$routes\":";
/// The bytes with which the query for a run of a route's handler begins. A module of 0.8 rejects it, whereas it would take
/// a query of [`METHOD`] for a GET.
pub const RUN_PREFIX: &[u8] = b"{\"$http\":";
/// The prefix of the user as which a node calls a route. No authentication method yields such a name.
pub const USER_PREFIX: &str = "route:";
/// The first field of a request that a route's handler has called. It precedes the method.
pub const CALL_FIELD: &str = "$route";
/// The field of the reply to a handler's request that wasn't executed, as the handler has seen an outdated state.
pub const STALE: &str = "stale";
/// The white space that follows the JSON of a stored reply to a handler's request, and so marks a retry.
pub const REPLAYED: u8 = b'\n';
/// Maximum length of an idempotency key, in bytes.
pub const KEY_BYTES_MAX: usize = 255;
/// The end of a module's `invalid` for a key that is bound to another call.
pub const KEY_REUSED: &str = "was used for another request";
/// Headers that belong to one connection. The node sets them itself.
pub const CONNECTION_HEADERS: [&str; 7] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
/// The beginning of a module's `invalid` for a retry whose response was evicted.
pub const KEY_SPENT: &str = "a call with this idempotency key was executed already";
/// The beginning of a module's `invalid` for a call whose new key it can't store.
pub const KEYS_FULL: &str = "the service stores too many idempotency keys";
/// Cookie name prefixes that are reserved for the node's logins, also after `__Host-` or `__Secure-`.
const NODE_COOKIES: [&str; 2] = ["replicator-login", "replicator-logged-out"];
/// Maximum number of headers in a module's response.
const HEADERS_MAX: usize = 100;
/// Maximum length of a header's name in the crate `http`, with which nodes respond.
const NAME_BYTES_MAX: usize = (64 << 10) - 1;

pub type Headers = Vec<(String, String)>;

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
}

/// The head of the query for one run of a route's handler.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunHead {
    pub request: RequestHead,
    /// The caller's IP address, if the node knows it.
    pub address: Option<String>,
    /// The node's time, in microseconds since 1970.
    pub time_us: i64,
    /// Secret random hexadecimal digits. All runs for one request get the same.
    pub seed: String,
    /// The cluster's limit on the size of a request or a query.
    pub bytes_max: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hashes: Vec<Hashed>,
    /// Set once the handler's request has a reply: the lengths of the journal and of that reply, which precede the body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub called: Option<(usize, usize)>,
}

/// A handler's request that the node hash a password, or check it against `hash`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password {
    pub password: String,
    pub hash: Option<String>,
}

/// A [`Password`] with the node's result.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Hashed {
    pub asked: Password,
    /// The new hash, or the given hash if the password matches it. None for a wrong password.
    pub result: Option<String>,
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
    /// The [`KeyOwner::user`], if a route's handler responds to a request with an idempotency key.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_user: String,
}

impl ResponseHead {
    /// Validates the status and the headers.
    ///
    /// # Errors
    /// If the status or a header would break the connection, or a cookie is one of the node's.
    pub fn check(&self) -> Result<(), String> {
        let invalid = |what: &str| Err(format!("the response has an invalid {what}"));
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
fn cookie_names(part: &str) -> impl Iterator<Item = &str> {
    part.split(',').filter_map(|cookie| Some(cookie.trim_start_matches([' ', '\t', '=']).split_once('=')?.0.trim_end()))
}

/// Whether the name of a cookie in `part` is reserved for the node's cookies.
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
    /// A webhook's call has changed nothing.
    Error(ResponseHead),
    /// A route's handler waits for a hash.
    Hash {
        #[serde(flatten)]
        asked: Password,
        /// As in [`ResponseHead`].
        #[serde(default, skip_serializing_if = "String::is_empty")]
        key_user: String,
    },
    /// A route's handler waits for a request. Its journal, and then that request, follow in place of a body.
    Call {
        journal_bytes: usize,
        /// Set if the HTTP request has an idempotency key.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key_owner: Option<KeyOwner>,
    },
}

pub fn encode_request(head: &RequestHead, body: &[u8]) -> Vec<u8> {
    [&encode_head(PREFIX, head), body].concat()
}

fn encode_head(prefix: &[u8], head: &impl Serialize) -> Vec<u8> {
    [prefix, &serde_json::to_vec(head).expect("a head is JSON"), b"}\n"].concat()
}

/// Returns None if `request` isn't a valid call of [`METHOD`].
pub fn decode_request(request: &[u8]) -> Option<(RequestHead, &[u8])> {
    decode_head(PREFIX, request)
}

/// Returns the head of a run's query, and the bytes after it. None if the query is malformed.
pub fn decode_run(query: &[u8]) -> Option<(RunHead, &[u8])> {
    decode_head(RUN_PREFIX, query)
}

fn decode_head<'a, T: DeserializeOwned>(prefix: &[u8], call: &'a [u8]) -> Option<(T, &'a [u8])> {
    let (json, rest) = split_line(call.strip_prefix(prefix)?);
    Some((serde_json::from_slice(json.strip_suffix(b"}")?).ok()?, rest))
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
        (Outcome::Hash { .. } | Outcome::Call { .. }, _) => None,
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

/// Returns a parameter of a header such as `form-data; name="a"`. Browsers escape a quote as `%22`, other clients with
/// a backslash.
pub fn header_parameter(header: &str, wanted: &str) -> Option<String> {
    let mut rest = header.split_once(';')?.1;
    loop {
        let (name, after) = rest.split_once('=')?;
        let (value, after) = match after.trim_start().strip_prefix('"') {
            Some(quoted) => {
                let (end, _) = quoted.match_indices('"').find(|(at, _)| !quoted[..*at].ends_with('\\'))?;
                (quoted[..end].replace("\\\"", "\"").replace("%22", "\""), &quoted[end..])
            }
            None => (after.split(';').next()?.trim().to_owned(), after),
        };
        if name.trim().eq_ignore_ascii_case(wanted) {
            return Some(value);
        }
        rest = after.split_once(';')?.1;
    }
}

/// Returns the token in the value of an `Authorization` header, if its scheme is `Bearer`.
pub fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
