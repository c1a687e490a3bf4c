//! Decides what is a credential, and keeps credentials out of the replicated log and the node's log messages.
//!
//! Of an ordinary call, the log gets the arguments and the user's name, and neither `Authorization` nor cookies. But a
//! webhook and the answer to a fetch are logged as whole HTTP messages, so they pass through [`Credentials`] first:
//!
//! ```text
//! GET /v1/webhook/download?key=LOGIN-SECRET      is logged as      GET /v1/webhook/download?key=************
//! authorization: Bearer LOGIN-SECRET                               x-api-key: the-senders-own
//! x-api-key: the-senders-own
//! ```
//!
//! Any 32 random bytes are a login secret, so a sender's own bearer token of that form is redacted too.

mod escapes;

use std::ops::Range;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use replicator_node::config::LoginConfig;
use replicator_types::User;
use tonic::codegen::http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION},
};

use crate::users::{bearer_in, bearer_token, is_token_for, login_secret_in};

/// Minimum length of a secret that is assumed to be unguessable. Slack's and Twilio's secrets have exactly this length.
/// A prefix such as `whsec_` counts too: the remaining 26 characters still hold over 100 bits, even in hexadecimal.
pub(crate) const LONG_SECRET_CHARS: usize = 32;
/// Shorter secrets aren't searched for, because other data may contain them by chance.
const SEARCHED_BYTES_MIN: usize = 12;
/// Maximum number of login secrets to search for, which bounds the work per request.
const SEARCHED_LOGINS_MAX: usize = 4;
/// Maximum token length. A longer token fits in no header, and parsing it would take many times its size in memory.
const TOKEN_BYTES_MAX: usize = 80 << 10;
/// The length of `{"exp":1}` in base64. No token has shorter claims.
const CLAIMS_BYTES_MIN: usize = 12;
/// The characters that are percent-encoded when a secret is inserted into a fetch's URL or form body.
pub(crate) const ENCODED_IN_FETCH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':').remove(b'@');

/// Finds and redacts credentials in one HTTP message.
#[derive(Default)]
pub(crate) struct Credentials<'a> {
    /// The known secrets, each verbatim, percent-encoded and in base64.
    texts: Vec<String>,
    /// True if JWTs and bearer tokens in the form of a login secret count as credentials. The JWTs are tokens derived
    /// from certificates, and tokens issued by `providers`.
    includes_tokens: bool,
    providers: &'a [LoginConfig],
}

/// What the node knows about the sender of a webhook.
pub(crate) struct WebhookSender<'a> {
    /// The user that access control has authenticated.
    pub(crate) user: Option<&'a User>,
    /// The secret that verified the request's signature.
    pub(crate) signing_secret: Option<&'a str>,
}

impl WebhookSender<'_> {
    /// Returns true if a certificate or an identity provider vouches for the user. A `login:` user is unverified,
    /// because anybody can create a login secret.
    pub(crate) fn is_verified(&self) -> bool {
        self.user.is_some_and(|user| !user.as_str().starts_with("login:"))
    }
}

impl<'a> Credentials<'a> {
    /// Returns the credentials to redact from the response of a server that was sent `secrets`.
    pub(crate) fn in_answer(secrets: &[String]) -> Self {
        let mut credentials = Self::default();
        secrets.iter().for_each(|secret| credentials.add(secret));
        credentials
    }

    /// Returns the credentials to redact from a request to a webhook or a route. `secrets` are those of `[[webhook]]`
    /// tables.
    pub(crate) fn in_webhook(
        headers: &HeaderMap,
        sender: &WebhookSender<'_>,
        providers: &'a [LoginConfig],
        secrets: &[String],
    ) -> Self {
        let mut credentials = Self { texts: Vec::new(), includes_tokens: true, providers };
        if let Some(token) = bearer_token(headers).filter(|_| sender.is_verified()) {
            credentials.add(token);
        }
        let cookies = headers.get_all(COOKIE).iter().flat_map(cookies);
        let cookies = cookies.flat_map(|part| part.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
        let cookies = cookies.filter(|cookie| has_node_cookie(cookie));
        let mut logins: Vec<_> =
            cookies.filter_map(|cookie| login_secret_in(str::from_utf8(cookie).ok()?.split_once('=')?.1)).collect();
        logins.extend(headers.get_all(AUTHORIZATION).iter().filter_map(bearer_secret));
        // Skip short secrets: if a method echoes its request, redaction would tell an attacker that a guess is correct.
        let long = secrets.iter().map(String::as_str).filter(|secret| secret.chars().count() >= LONG_SECRET_CHARS);
        let is_public_key = |secret: &str| secret.starts_with("whpk_");
        long.chain(sender.signing_secret)
            .filter(|secret| !is_public_key(secret))
            .for_each(|secret| credentials.add(secret));
        // An attacker who replays a signed request could present part of it as a login secret, to get that part
        // redacted.
        if sender.signing_secret.is_none() {
            logins.into_iter().take(SEARCHED_LOGINS_MAX).for_each(|secret| credentials.add(secret));
        }
        credentials
    }

    fn add(&mut self, secret: &str) {
        if secret.len() < SEARCHED_BYTES_MIN {
            return;
        }
        let in_fetch = utf8_percent_encode(secret, ENCODED_IN_FETCH).to_string();
        for text in [secret.to_owned(), in_fetch, BASE64_STANDARD.encode(secret)] {
            if !self.texts.contains(&text) {
                self.texts.push(text);
            }
        }
    }

    /// Replaces each byte of each credential with `*`, which preserves lengths and syntax. Also finds URL- and
    /// JSON-escaped credentials. Returns None if there are no credentials.
    pub(crate) fn overwrite(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (mut overwritten, mut offset) = (None, 0);
        for chunk in bytes.utf8_chunks() {
            let text = chunk.valid();
            let mut escaped = escapes::unescape(text).map(|plain| self.find(&plain)).unwrap_or_default();
            escapes::locate(text, &mut escaped);
            for range in self.find(text).into_iter().chain(escaped) {
                overwritten.get_or_insert_with(|| bytes.to_vec())[offset..][range].fill(b'*');
            }
            offset += text.len() + chunk.invalid().len();
        }
        overwritten
    }

    /// Like [`Self::overwrite`], for a string.
    pub(crate) fn overwrite_text(&self, text: &str) -> Option<String> {
        self.overwrite(text.as_bytes()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    fn find(&self, text: &str) -> Vec<Range<usize>> {
        let fitting = self.texts.iter().filter(|secret| secret.len() <= text.len());
        let secrets = fitting.flat_map(|secret| text.match_indices(secret)).map(|(at, found)| at..at + found.len());
        secrets.chain(self.find_tokens(text)).collect()
    }

    /// Finds the JWTs that are meant for a node, by looking for claims between two dots. Doesn't verify them: a token
    /// that this node rejects now may be valid later, or on another node.
    fn find_tokens(&self, text: &str) -> Vec<Range<usize>> {
        let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        let part_end = |dot: usize| dot + 1 + text[dot + 1..].bytes().take_while(is_base64).count();
        let token_at = |dot: usize| {
            let claims_end = part_end(dot);
            if claims_end - dot <= CLAIMS_BYTES_MIN || !text[claims_end..].starts_with('.') {
                return None;
            }
            // Other text may directly precede the JWT header. The header isn't secret, so it is redacted only if `eyJ`
            // (`{"` in base64) marks its start.
            let word = dot - text[..dot].bytes().rev().take_while(is_base64).count();
            let (header, end) = (text[word..dot].find("eyJ").map(|at| word + at), part_end(claims_end));
            let is_for_node = |start| {
                let token = &text[start..end];
                token.len() <= TOKEN_BYTES_MAX
                    && (replicator_tls::has_token_form(token) || is_token_for(self.providers, token))
            };
            header.into_iter().chain([word]).any(is_for_node).then(|| header.unwrap_or(dot)..end)
        };
        text.match_indices('.').take_while(|_| self.includes_tokens).filter_map(|(dot, _)| token_at(dot)).collect()
    }

    /// Returns `headers` without cookies, `Proxy-Authorization` and headers that contain a credential.
    pub(crate) fn remove_from(&self, headers: &HeaderMap) -> HeaderMap {
        let lines = headers.iter().filter(|(name, _)| *name != COOKIE && *name != PROXY_AUTHORIZATION);
        let lines = lines.filter(|(name, value)| !self.is_in_header(name, value));
        lines.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Returns the names of the headers, other than `Cookie`, that contain a credential.
    pub(crate) fn withheld<'h>(&self, headers: &'h HeaderMap) -> impl Iterator<Item = &'h HeaderName> {
        headers.iter().filter(|(name, value)| *name != COOKIE && self.is_in_header(name, value)).map(|(name, _)| name)
    }

    fn is_in_header(&self, name: &HeaderName, value: &HeaderValue) -> bool {
        self.includes_tokens && name == AUTHORIZATION && bearer_secret(value).is_some()
            || self.overwrite(value.as_bytes()).is_some()
    }
}

/// Makes a request path safe to log, by replacing each segment that is long enough to be a token with `*`.
#[must_use]
pub fn loggable_path(path: &str) -> String {
    let is_name = |segment: &str| segment.split('.').all(|word| word.len() < LONG_SECRET_CHARS);
    path.split('/').map(|segment| if is_name(segment) { segment } else { "*" }).collect::<Vec<_>>().join("/")
}

fn bearer_secret(authorization: &HeaderValue) -> Option<&str> {
    login_secret_in(bearer_in(authorization)?)
}

fn has_node_cookie(part: &[u8]) -> bool {
    statemachine_wire::http::has_node_cookie(&String::from_utf8_lossy(part))
}

/// Splits a `Cookie` header at its semicolons.
fn cookies(line: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    line.as_bytes().split(|byte| *byte == b';').map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests;
