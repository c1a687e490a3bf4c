//! The secrets that may have signed a request, and which of them a caller may try.
//!
//! Once an address has sent too many wrong signatures, it must not learn whether its next guess is right. So short
//! secrets aren't tried for it at all. Long ones can't be guessed, and are still tried: a forger who shares the address
//! of the real sender, as behind a proxy, then can't lock that sender out.

use std::io;

use replicator_node::config::{SignatureScheme, WebhookConfig};
use tonic::codegen::http::{HeaderMap, HeaderValue};

use super::{signature::Signed, standard::StandardKey};
use crate::{credentials::LONG_SECRET_CHARS, http::arguments::text_of};

#[derive(Default)]
pub(super) struct Secrets<'a> {
    readable: Vec<(&'a WebhookConfig, String)>,
    /// Whether another secret can't be read, or is malformed.
    pub(super) has_unreadable: bool,
}

impl<'a> Secrets<'a> {
    pub(super) async fn read(webhooks: Vec<&'a WebhookConfig>) -> Self {
        let mut secrets = Self::default();
        for webhook in webhooks {
            let config = webhook.clone();
            match tokio::task::spawn_blocking(move || read_secret(&config))
                .await
                .unwrap_or_else(|error| Err(error.into()))
            {
                Ok(secret) => secrets.readable.push((webhook, secret)),
                Err(error) => {
                    tracing::error!(method = webhook.method, %error, "can't read the secret of a [[webhook]]");
                    secrets.has_unreadable = true;
                }
            }
        }
        secrets
    }

    /// Returns the secrets that are tried for a caller, or only the long ones if it may not guess.
    fn usable(&self, may_guess: bool) -> impl Iterator<Item = &(&'a WebhookConfig, String)> {
        self.readable.iter().filter(move |(_, secret)| may_guess || secret.chars().count() >= LONG_SECRET_CHARS)
    }

    pub(super) fn has_long(&self) -> bool {
        self.usable(false).next().is_some()
    }

    /// Returns the `[[webhook]]` and the secret that have signed the request, or why there is none.
    pub(super) fn find_signer(
        &self,
        request: &Signed<'_>,
        may_guess: bool,
        now_s: i64,
    ) -> Result<(&'a WebhookConfig, &str), String> {
        let mut refusal = "the signature is missing".to_owned();
        for (webhook, secret) in self.usable(may_guess) {
            let lines = webhook.signature_headers().flat_map(|name| request.headers.get_all(name));
            let lines_max = if webhook.scheme == SignatureScheme::Standard { usize::MAX } else { 1 };
            let signature = lines.take(lines_max).map(text_of).collect::<Vec<_>>().join(" ");
            let request = Signed { endpoint_id: webhook.endpoint_id.as_deref(), ..*request };
            match request.check(webhook.scheme, &signature, secret, now_s) {
                Ok(()) => return Ok((webhook, secret)),
                Err(why) => refusal = why,
            }
        }
        Err(refusal)
    }

    /// Responds to the request's challenge. A short secret isn't used, as anybody could test guesses on the response.
    pub(super) fn respond(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        self.usable(false).find_map(|(webhook, secret)| {
            StandardKey::parse(secret, webhook.endpoint_id.as_deref()).ok()?.respond(webhook.challenge(headers)?)
        })
    }
}

/// Reads the secret of each `[[webhook]]`, to keep it out of the log. An unreadable one matters only to its own method.
pub(super) async fn read_all(webhooks: &[WebhookConfig]) -> Vec<String> {
    if webhooks.is_empty() {
        return Vec::new();
    }
    let webhooks = webhooks.to_vec();
    let read = move || webhooks.iter().filter_map(|webhook| webhook.read_secret().ok()).collect();
    tokio::task::spawn_blocking(read).await.unwrap_or_default()
}

fn read_secret(webhook: &WebhookConfig) -> io::Result<String> {
    let secret = webhook.read_secret()?;
    if webhook.scheme == SignatureScheme::Standard {
        StandardKey::parse(&secret, webhook.endpoint_id.as_deref()).map_err(io::Error::other)?;
    }
    Ok(secret)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::site::Site;

    #[test]
    fn limited_caller_can_try_only_long_secrets() {
        let table = json!({ "method": "a", "signature": "token", "secret_file": "unused" });
        let webhook: WebhookConfig = serde_json::from_value(table).unwrap();
        let (short, long) = ("s".repeat(31), "l".repeat(32));
        let secrets =
            Secrets { readable: vec![(&webhook, short.clone()), (&webhook, long.clone())], has_unreadable: false };
        let site = Site { origin: String::new(), path: String::new(), always_has_tls: true };
        let admits = |token: &str| {
            let headers = HeaderMap::from_iter([(webhook.header.clone(), token.parse().unwrap())]);
            let request = Signed { site: &site, target: "", endpoint_id: None, headers: &headers, body: b"" };
            [true, false].map(|may_guess| secrets.find_signer(&request, may_guess, 0).is_ok())
        };
        assert_eq!([&*short, &*long, "guess"].map(admits), [[true, false], [true, true], [false, false]]);
    }
}
