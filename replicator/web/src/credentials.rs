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
//! Some credentials can't be told from a sender's own token, which a module may check: any 32 random bytes are a login
//! secret. Releases up to 0.6 passed these *ambiguous* credentials on, so modules that name no SDK still get them.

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

use crate::users::{bearer_in, bearer_token, is_own_cookie, is_token_for, login_secret_in};

/// From this length on, a secret is taken to be random. Slack's and Twilio's have exactly so many characters.
pub(crate) const LONG_SECRET_CHARS: usize = 32;
/// Shorter secrets aren't searched for, because other data may contain them by chance.
const SEARCHED_BYTES_MIN: usize = 12;
/// How many login secrets of one request are searched for. This bounds the work for a request.
const SEARCHED_LOGINS_MAX: usize = 4;
/// Longer tokens fit into no header. They aren't parsed, which would take many times their size in memory.
const TOKEN_BYTES_MAX: usize = 80 << 10;
/// The length of `{"exp":1}` in base64. No token has shorter claims.
const CLAIMS_BYTES_MIN: usize = 12;
/// The characters of a secret that the node encodes in a URL or a form.
pub(crate) const ENCODED_IN_FETCH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':').remove(b'@');

/// The credentials to look for in one message.
#[derive(Default)]
pub(crate) struct Credentials<'a> {
    /// The known secrets, each also in base64 and as the node writes it in a URL.
    texts: Vec<String>,
    /// Whether to look for the tokens of certificates, and for those of `providers`.
    includes_tokens: bool,
    providers: &'a [LoginConfig],
    /// Whether a bearer token with the form of a login secret counts as one.
    includes_bearer_secrets: bool,
}

/// What the node knows about the sender of a webhook.
pub(crate) struct WebhookSender<'a> {
    /// The user whom access control has identified.
    pub(crate) user: Option<&'a User>,
    /// The secret that has signed the request.
    pub(crate) signing_secret: Option<&'a str>,
}

impl WebhookSender<'_> {
    /// Whether a certificate or a provider vouches for the user. Anybody can make a login secret.
    pub(crate) fn is_verified(&self) -> bool {
        self.user.is_some_and(|user| !user.as_str().starts_with("login:"))
    }
}

/// The configuration by which ambiguous credentials are recognised.
pub(crate) struct Configured<'a> {
    pub(crate) providers: &'a [LoginConfig],
    /// The secrets of all tables `[[webhook]]`.
    pub(crate) secrets: Vec<String>,
}

impl<'a> Credentials<'a> {
    /// Returns the credentials to look for in the answer of a server that has got these `secrets`.
    pub(crate) fn in_answer(secrets: &[String]) -> Self {
        let mut credentials = Self::default();
        secrets.iter().for_each(|secret| credentials.add(secret));
        credentials
    }

    /// Returns the credentials to look for in a webhook. Without `configured`, the ambiguous ones are left out.
    pub(crate) fn in_webhook(
        headers: &HeaderMap,
        sender: &WebhookSender<'_>,
        configured: Option<Configured<'a>>,
    ) -> Self {
        let mut credentials = Self { includes_tokens: true, ..Self::default() };
        if let Some(token) = bearer_token(headers).filter(|_| sender.is_verified()) {
            credentials.add(token);
        }
        let cookies = headers.get_all(COOKIE).iter().flat_map(cookies).filter(|cookie| is_own_cookie(cookie));
        let mut logins: Vec<_> =
            cookies.filter_map(|cookie| login_secret_in(str::from_utf8(cookie).ok()?.split_once('=')?.1)).collect();
        if let Some(Configured { providers, secrets }) = configured {
            (credentials.providers, credentials.includes_bearer_secrets) = (providers, true);
            logins.extend(headers.get_all(AUTHORIZATION).iter().filter_map(bearer_secret));
            // A method that repeats its request would tell a stranger whether a guess of a short secret is right.
            let long = secrets.iter().map(String::as_str).filter(|secret| secret.chars().count() >= LONG_SECRET_CHARS);
            let is_public_key = |secret: &str| secret.starts_with("whpk_");
            long.chain(sender.signing_secret)
                .filter(|secret| !is_public_key(secret))
                .for_each(|secret| credentials.add(secret));
        }
        // Whoever repeats a signed request could call a part of it a login secret, and so have that part overwritten.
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

    /// Overwrites each credential with as many asterisks, so that lengths and syntax stay. None if there is none.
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

    /// [`Self::overwrite`] for a text.
    pub(crate) fn overwrite_text(&self, text: &str) -> Option<String> {
        self.overwrite(text.as_bytes()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    fn find(&self, text: &str) -> Vec<Range<usize>> {
        let fitting = self.texts.iter().filter(|secret| secret.len() <= text.len());
        let secrets = fitting.flat_map(|secret| text.match_indices(secret)).map(|(at, found)| at..at + found.len());
        secrets.chain(self.find_tokens(text)).collect()
    }

    /// Finds the JSON Web Tokens that are meant for a node, by their claims between two dots. They aren't verified,
    /// because a token that this node refuses now may be valid later, or at another node.
    fn find_tokens(&self, text: &str) -> Vec<Range<usize>> {
        let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        let part_end = |dot: usize| dot + 1 + text[dot + 1..].bytes().take_while(is_base64).count();
        let token_at = |dot: usize| {
            let claims_end = part_end(dot);
            if claims_end - dot <= CLAIMS_BYTES_MIN || !text[claims_end..].starts_with('.') {
                return None;
            }
            // Other text may be joined to the header. A header is no secret, so it stays unless `{"` shows its start.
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

    /// Returns the headers for a method that gets all of them: those without credentials or cookies.
    pub(crate) fn remove_from(&self, headers: &HeaderMap) -> HeaderMap {
        let lines = headers.iter().filter(|(name, _)| *name != COOKIE && *name != PROXY_AUTHORIZATION);
        let lines = lines.filter(|(name, value)| !self.is_in_header(name, value));
        lines.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// Returns the headers for a method that takes some as arguments. It may require them, so a header with a
    /// credential stays, but is empty. The cookies of other applications stay too.
    pub(crate) fn empty_in(&self, headers: &HeaderMap) -> HeaderMap {
        let mut headers = headers.clone();
        for (name, value) in &mut headers {
            if name == COOKIE && cookies(value).any(is_own_cookie) {
                let others: Vec<_> = cookies(value).filter(|cookie| !is_own_cookie(cookie)).collect();
                *value = HeaderValue::from_bytes(&others.join(&b"; "[..])).expect("the bytes come from a header");
            }
            if self.is_in_header(name, value) {
                *value = HeaderValue::from_static("");
            }
        }
        headers
    }

    /// Returns the headers, other than cookies, that a method doesn't get because they have a credential.
    pub(crate) fn withheld<'h>(&self, headers: &'h HeaderMap) -> impl Iterator<Item = &'h HeaderName> {
        headers.iter().filter(|(name, value)| *name != COOKIE && self.is_in_header(name, value)).map(|(name, _)| name)
    }

    fn is_in_header(&self, name: &HeaderName, value: &HeaderValue) -> bool {
        self.includes_bearer_secrets && name == AUTHORIZATION && bearer_secret(value).is_some()
            || self.overwrite(value.as_bytes()).is_some()
    }
}

/// Returns a caller's path for a log message, without the segments that are long enough to be a token.
#[must_use]
pub fn loggable_path(path: &str) -> String {
    let is_name = |segment: &str| segment.split('.').all(|word| word.len() < LONG_SECRET_CHARS);
    path.split('/').map(|segment| if is_name(segment) { segment } else { "*" }).collect::<Vec<_>>().join("/")
}

fn bearer_secret(authorization: &HeaderValue) -> Option<&str> {
    login_secret_in(bearer_in(authorization)?)
}

/// Returns each `NAME=VALUE` of a header `Cookie`.
fn cookies(line: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    line.as_bytes().split(|byte| *byte == b';').map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests;
