//! Verifies the signatures of requests to webhooks and routes, by the `[[webhook]]` tables of the node's configuration.
//!
//! The node verifies a signature before anything enters the log, and then calls the module as the user
//! `webhook:SCHEME#METHOD`, or `webhook:SCHEME#PATH` for a route. Clients can't choose their user, so nobody can fake a
//! verified signature.

mod secrets;
mod signature;
mod standard;

use bytes::Bytes;
use replicator_node::config::{SignatureScheme, WebhookConfig};
use replicator_types::User;
use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, request::Parts, uri::PathAndQuery},
};

pub(super) use self::secrets::read_all as read_all_secrets;
use self::{secrets::Secrets, signature::Signed};
use super::{
    HttpApi,
    answer::{HttpError, HttpResponse, json_answer},
};
use crate::users::{AdmittedCaller, WrongSignatures};

/// A request that has a valid signature, or needs none.
pub(super) struct Received {
    pub(super) body: Bytes,
    /// The headers, with verified signatures blanked.
    pub(super) headers: HeaderMap,
    /// The signer, or else the caller that access control has admitted.
    pub(super) caller: AdmittedCaller,
    /// The secret that has verified the signature.
    pub(super) signing_secret: Option<String>,
}

#[allow(clippy::large_enum_variant, reason = "the value is matched at once")]
pub(super) enum Verified {
    Request(Received),
    /// The response to a sender's endpoint verification, which doesn't reach the module.
    Challenge(HttpResponse),
}

impl HttpApi {
    /// Reads a request's body, and verifies its signature if a `[[webhook]]` table applies. `name` is the tables' method
    /// or path. A request without a signature is rejected if one `is_required`.
    ///
    /// # Errors
    /// If a required signature is missing or wrong. Access control relies on this check.
    pub(super) async fn verify(
        &self,
        name: &str,
        is_required: bool,
        parts: &Parts,
        body: Body,
    ) -> Result<Verified, HttpError> {
        let wrong = self.users.wrong_signatures(parts.extensions.get(), &parts.headers);
        let tables: Vec<_> = self.users.webhooks_of(name).filter(|table| table.applies_to(&parts.headers)).collect();
        let is_signed = !tables.is_empty();
        if !is_signed && is_required {
            let why = match self.users.webhooks_of(name).next() {
                Some(table) => format!("the header {} is missing", table.header),
                None => format!("the node's configuration has no [[webhook]] for {name}"),
            };
            wrong.check()?;
            return Err(refuse(&wrong, name, why));
        }
        let is_challenge = tables.iter().any(|table| table.challenge(&parts.headers).is_some());
        let secrets = Secrets::read(tables).await;
        if is_signed && !secrets.has_long() {
            wrong.check()?; // Saves reading the body.
        }
        let body = self.read_for_module(parts, body).await?;
        if is_challenge {
            return answer_challenge(&secrets, &wrong, name, &parts.headers).map(Verified::Challenge);
        }
        let caller = parts.extensions.get::<AdmittedCaller>().cloned().unwrap_or_default();
        let mut received = Received { body, headers: parts.headers.clone(), caller, signing_secret: None };
        if is_signed {
            let (webhook, secret) = self.check_signature(&secrets, &wrong, name, parts, &received.body)?;
            // Blank the signature, or a reader of the log could replay the webhook.
            for header in self.signature_headers(name).filter(|header| parts.headers.contains_key(header)) {
                received.headers.insert(header, HeaderValue::from_static(""));
            }
            if webhook.scheme == SignatureScheme::Standard {
                standard::unify_headers(&mut received.headers);
            }
            let user = User::of_webhook(webhook.scheme.name(), name).ok();
            received.caller = AdmittedCaller { user, ..AdmittedCaller::default() };
            received.signing_secret = Some(secret.to_owned());
        }
        Ok(Verified::Request(received))
    }

    pub(super) fn signature_headers<'a>(&'a self, name: &'a str) -> impl Iterator<Item = HeaderName> + 'a {
        self.users.webhooks_of(name).flat_map(WebhookConfig::signature_headers)
    }

    /// Returns the `[[webhook]]` table and the secret that verify the request's signature. Doesn't await between
    /// checking the rate limit and charging a wrong signature, so pending requests can't accumulate extra guesses.
    ///
    /// # Errors
    /// If the signature is invalid.
    fn check_signature<'a>(
        &self,
        secrets: &'a Secrets<'_>,
        wrong: &WrongSignatures<'_>,
        name: &str,
        parts: &Parts,
        body: &[u8],
    ) -> Result<(&'a WebhookConfig, &'a str), HttpError> {
        let (site, headers) = (&self.users.site(&parts.headers), &parts.headers);
        let target = parts.uri.path_and_query().map_or("", PathAndQuery::as_str);
        let (limit, now_s) = (wrong.check(), self.node.environment.clock.now_us() / 1_000_000);
        let request = Signed { site, target, endpoint_id: None, headers, body };
        secrets.find_signer(&request, limit.is_ok(), now_s).or_else(|why| {
            limit?;
            if secrets.has_unreadable {
                wrong.count();
                return Err(Status::unavailable("the node can't read this webhook's secret; its log says why").into());
            }
            Err(refuse(wrong, name, why))
        })
    }
}

/// Responds to a sender's endpoint verification challenge. A challenge needs no signature, and doesn't reach the
/// module.
fn answer_challenge(
    secrets: &Secrets<'_>,
    wrong: &WrongSignatures<'_>,
    method: &str,
    headers: &HeaderMap,
) -> Result<HttpResponse, HttpError> {
    let Some(response) = secrets.respond(headers) else {
        wrong.check()?;
        let why = "a challenge needs a secret of 24 bytes, or a public key with an `endpoint_id`";
        return Err(refuse(wrong, method, why.to_owned()));
    };
    let mut answer = json_answer(StatusCode::NO_CONTENT, "");
    answer.headers_mut().insert("webhook-challenge-response", response);
    Ok(answer)
}

/// Rejects a webhook and charges the rate limit. Logs the reason, because the sender rarely reports it to the operator.
fn refuse(wrong: &WrongSignatures<'_>, method: &str, why: String) -> HttpError {
    wrong.count();
    tracing::warn!(method, "rejected a webhook: {why}");
    Status::unauthenticated(why).into()
}
