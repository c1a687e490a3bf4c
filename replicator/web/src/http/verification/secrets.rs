//! Loads webhook secrets, and protects short secrets against guessing.
//!
//! Once an address has exceeded its limit of wrong signatures, it must not learn whether another guess is correct, so
//! short secrets are no longer tried for it. Long secrets can't be guessed and are still tried, so an attacker who
//! shares the real sender's address, as behind a proxy, can't lock that sender out.

use std::io;

use replicator_node::config::{SignatureScheme, WebhookConfig};
use tonic::codegen::http::{HeaderMap, HeaderValue};

use super::{signature::Signed, standard::StandardKey};
use crate::{credentials::LONG_SECRET_CHARS, http::arguments::text_of};

#[derive(Default)]
pub(super) struct Secrets<'a> {
    readable: Vec<(&'a WebhookConfig, String)>,
    /// True if at least one secret was unreadable or malformed, and so is missing from `readable`.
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

    /// Returns the secrets to try: all if `may_guess` (the caller is within its rate limit), otherwise only the long
    /// secrets.
    fn usable(&self, may_guess: bool) -> impl Iterator<Item = &(&'a WebhookConfig, String)> {
        self.readable.iter().filter(move |(_, secret)| may_guess || secret.chars().count() >= LONG_SECRET_CHARS)
    }

    pub(super) fn has_long(&self) -> bool {
        self.usable(false).next().is_some()
    }

    /// Returns the `[[webhook]]` table and the secret that verify the request's signature, or else the last failure.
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

    /// Computes the response to the request's challenge. Never uses a short secret, which could be brute-forced offline
    /// from the response.
    pub(super) fn respond(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        self.usable(false).find_map(|(webhook, secret)| {
            StandardKey::parse(secret, webhook.endpoint_id.as_deref()).ok()?.respond(webhook.challenge(headers)?)
        })
    }
}

/// Reads the secrets of all `webhooks`, for redaction. Skips unreadable secrets, which must not fail other methods.
pub(in crate::http) async fn read_all(webhooks: &[WebhookConfig]) -> Vec<String> {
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
