//! Verifies and redacts webhooks: calls from third-party services, in a format that the application doesn't control.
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
    codegen::http::{
        HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header::AUTHORIZATION, request::Parts,
        uri::PathAndQuery,
    },
};

use self::{secrets::Secrets, signature::Signed};
use super::{
    HttpApi,
    answer::{HttpError, HttpResponse, json_answer},
    arguments::{pairs, read, text_of},
    routes::Handler,
};
use crate::{
    DEADLINE_MAX,
    credentials::{Credentials, WebhookSender},
    interface::{Interface, list_instead},
    memory::memory_of,
    users::{AdmittedCaller, WrongSignatures},
};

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
    /// Reads a request's body, and verifies its signature if a `[[webhook]]` table applies.
    ///
    /// # Errors
    /// If a required signature is missing or wrong. Access control relies on this check.
    pub(super) async fn verify(
        &self,
        interface: &Interface,
        handler: Handler<'_>,
        parts: &Parts,
        body: Body,
    ) -> Result<Verified, HttpError> {
        let (name, marked) = match handler {
            Handler::Webhook(name) => (name, interface.webhooks.iter().find(|webhook| webhook.name == name)),
            Handler::Routes => (self.users.signed_path(parts.uri.path()).unwrap_or_default(), None),
        };
        let first_table = self.users.webhooks_of(name).next();
        // CSRF protection: any page can make a browser send a GET, so ordinary methods require POST.
        if matches!(handler, Handler::Webhook(_)) && marked.is_none() && parts.method != Method::POST {
            // With a `[[webhook]]` table the caller may still be unauthenticated, and must not see the list of methods.
            if first_table.is_none() {
                check_name(interface, name)?;
            }
            return Err(HttpError::method_not_allowed("POST"));
        }
        let wrong = self.users.wrong_signatures(parts.extensions.get(), &parts.headers);
        let tables: Vec<_> = self.users.webhooks_of(name).filter(|table| table.applies_to(&parts.headers)).collect();
        let is_signed = !tables.is_empty();
        if !is_signed && !marked.is_some_and(|webhook| webhook.unsigned) {
            let missing = first_table.map(|table| format!("the header {} is missing", table.header));
            let unknown = || marked.map(|_| format!("the node's configuration has no [[webhook]] for {name}"));
            if let Some(why) = missing.or_else(unknown) {
                wrong.check()?;
                return Err(refuse(&wrong, name, why));
            }
        }
        let is_challenge = tables.iter().any(|table| table.challenge(&parts.headers).is_some());
        let secrets = Secrets::read(tables).await;
        if is_signed && !secrets.has_long() {
            wrong.check()?; // Saves reading the body.
        }
        let body = read(body, DEADLINE_MAX, &memory_of(&parts.extensions)).await?;
        if is_challenge {
            return answer_challenge(&secrets, &wrong, name, &parts.headers).map(Verified::Challenge);
        }
        let caller = parts.extensions.get::<AdmittedCaller>().cloned().unwrap_or_default();
        let mut received = Received { body, headers: parts.headers.clone(), caller, signing_secret: None };
        if is_signed {
            let (webhook, secret) = self.check_signature(&secrets, &wrong, name, parts, &received.body)?;
            // Blank the signature, or a reader of the log could replay the webhook. Keep the header itself, because a
            // method may require it as an argument.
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

    fn signature_headers<'a>(&'a self, name: &'a str) -> impl Iterator<Item = HeaderName> + 'a {
        self.users.webhooks_of(name).flat_map(WebhookConfig::signature_headers)
    }

    /// Removes the node's credentials from a request to the method `name`. Returns the caller, the query, the headers
    /// and the body.
    pub(super) async fn redact_webhook(
        &self,
        name: &str,
        is_marked: bool,
        parts: &Parts,
        Received { body, headers, mut caller, signing_secret }: Received,
    ) -> (AdmittedCaller, String, HeaderMap, Vec<u8>) {
        let user = parts.extensions.get::<AdmittedCaller>().and_then(|admitted| admitted.user.as_ref());
        let sender = WebhookSender { user, signing_secret: signing_secret.as_deref() };
        let access = &self.node.config().access;
        let secrets = secrets::read_all(&access.webhooks).await;
        let credentials = Credentials::in_webhook(&parts.headers, &sender, &access.logins, &secrets);
        let has_admitted = |header: &HeaderName| {
            header == AUTHORIZATION && sender.is_verified() || self.signature_headers(name).any(|it| it == header)
        };
        if is_marked && let Some(header) = credentials.withheld(&headers).find(|header| !has_admitted(header)) {
            tracing::warn!(
                method = name,
                %header,
                "a webhook's header has the form of a credential, so the method doesn't get it; if it is the sender's \
                 own token, let a [[webhook]] with `signature = \"token\"` check it"
            );
        }
        let headers = if is_marked { credentials.remove_from(&headers) } else { credentials.empty_in(&headers) };
        caller.user.take_if(|_| is_marked && signing_secret.is_none());
        let query = parts.uri.query().unwrap_or_default();
        let (new_query, new_body) = (credentials.overwrite_text(query), credentials.overwrite(&body));
        if new_query.is_some() || new_body.is_some() {
            tracing::warn!(method = name, "a webhook has a credential in its URL or body: the method gets asterisks");
        }
        (caller, new_query.unwrap_or_else(|| query.to_owned()), headers, new_body.unwrap_or_else(|| body.into()))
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
    tracing::warn!(method, "refused a webhook: {why}");
    Status::unauthenticated(why).into()
}

/// Fails unless `name` is an ordinary method. The error lists all webhooks and methods.
fn check_name(interface: &Interface, name: &str) -> Result<(), HttpError> {
    if interface.method(name).is_some() {
        return Ok(());
    }
    let webhooks = interface.webhooks.iter().map(|webhook| &webhook.name);
    let known = list_instead(webhooks.chain(interface.methods.iter().map(|method| &method.name)));
    let why = format!("{} has no webhook and no method {name:?}{known}", interface.app);
    Err(HttpError::invalid(StatusCode::BAD_REQUEST, why))
}

/// Builds the request for an ordinary method that is called as a webhook. The argument `body` gets the whole body.
/// Other arguments get the header or URL parameter of the same name.
pub(super) fn request_by_names(
    interface: &Interface,
    method: &str,
    query: &str,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<String, HttpError> {
    check_name(interface, method)?;
    let is_argument = |name: &str| interface.method(method).is_some_and(|method| method.argument(name).is_some());
    let headers = headers.iter().map(|(name, value)| (name.as_str().replace('-', "_"), Some(text_of(value))));
    let body = ("body".to_owned(), Some(String::from_utf8_lossy(body).into_owned()));
    let given = pairs(query).chain(headers).chain([body]).filter(|(name, _)| is_argument(name));
    let request = interface.request_by_names(method, given);
    request.map_err(|error| HttpError::invalid(StatusCode::BAD_REQUEST, format!("{error:#}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn method_gets_the_body_and_the_headers_that_it_names() {
        let argument = |name: &str, is_required: bool| json!({ "name": name, "schema": { "type": "string" }, "required": is_required });
        let arguments = [argument("body", true), argument("stripe_signature", false), argument("shop", false)];
        let method = json!({ "name": "paid", "kind": "request", "doc": "", "arguments": arguments, "returns": true });
        let described = json!({ "app": "a", "version": "1", "methods": [method], "events": [], "$defs": {} });
        let interface: Interface = serde_json::from_value(described).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("stripe-signature", HeaderValue::from_static("t=1"));
        headers.insert("authorization", HeaderValue::from_static("secret"));
        let request = request_by_names(&interface, "paid", "shop=7&data.id=5", &headers, b"{\"id\": 1}").unwrap();
        let expected = json!({ "paid": { "body": "{\"id\": 1}", "stripe_signature": "t=1", "shop": "7" } });
        assert_eq!(serde_json::from_str::<serde_json::Value>(&request).unwrap(), expected);
        assert!(request_by_names(&interface, "other", "", &headers, b"").is_err());
    }
}
