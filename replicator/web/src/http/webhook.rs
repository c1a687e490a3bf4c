//! Passes webhooks to a module: calls from third-party services, in a format that the application doesn't control.
//!
//! A webhook is a [route](super::routes) at `/v1/webhook/NAME` whose GET is logged too, and whose user is only its
//! signer. An ordinary method can be called at that path as well, and gets parts of the request as its arguments.

use std::time::Instant;

use replicator_routes::{exchange::Exchange, wire::RequestHead};
use tonic::{
    body::Body,
    codegen::http::{HeaderMap, HeaderName, Method, StatusCode, header::AUTHORIZATION, request::Parts},
};

use super::{
    HttpApi,
    answer::{HttpError, HttpResponse, module_answer},
    arguments::{pairs, text_of},
    calls::time_max,
    require_interface,
    routes::pairs_of,
    verification::{Received, Verified, read_all_secrets},
};
use crate::{
    credentials::{Credentials, WebhookSender},
    interface::{Interface, list_instead},
    users::AdmittedCaller,
};

impl HttpApi {
    /// Verifies a request's signature if it needs one, redacts its credentials, and lets the method `name` respond.
    pub(super) async fn answer_webhook(
        &self,
        name: &str,
        parts: &Parts,
        body: Body,
    ) -> Result<HttpResponse, HttpError> {
        let time_max = time_max(&parts.headers);
        let described = self.application.active_description(&self.node, Instant::now() + time_max).await?;
        let interface = require_interface(&described)?;
        let marked = interface.webhooks.iter().find(|webhook| webhook.name == name);
        let is_marked = marked.is_some();
        // CSRF protection: any page can make a browser send a GET, so ordinary methods require POST.
        if !is_marked && parts.method != Method::POST {
            // With a `[[webhook]]` table the caller may still be unauthenticated, and must not see the list of methods.
            if self.users.webhooks_of(name).next().is_none() {
                check_name(interface, name)?;
            }
            return Err(HttpError::method_not_allowed("POST"));
        }
        let received = match self.verify(name, marked, parts, body).await? {
            Verified::Request(received) => received,
            Verified::Challenge(response) => return Ok(response),
        };
        let (caller, query, headers, body) = self.redact_webhook(name, is_marked, parts, received).await;
        let caller = self.caller(caller, parts);
        if !is_marked {
            let call = request_by_names(interface, name, &query, &headers, &body)?;
            let executed = self.sessions.execute(caller, call.into(), time_max).await?;
            return Ok(self.with_position(module_answer(executed.response), executed.log_index));
        }
        let (verb, headers, webhook) = (parts.method.to_string(), pairs_of(&headers), Some(name.to_owned()));
        let exchange = Exchange::of_webhook(RequestHead { verb, query, headers, webhook, ..Default::default() }, body);
        let is_released = described.routes().is_none();
        let encode =
            |exchange: &Exchange<'_>| if is_released { exchange.released_request() } else { exchange.request() };
        self.exchange(exchange, encode, caller, parts).await
    }

    /// Removes the node's credentials from a request to the method `name`. Returns the caller, the query, the headers
    /// and the body.
    async fn redact_webhook(
        &self,
        name: &str,
        is_marked: bool,
        parts: &Parts,
        Received { body, headers, mut caller, signing_secret }: Received,
    ) -> (AdmittedCaller, String, HeaderMap, Vec<u8>) {
        let user = parts.extensions.get::<AdmittedCaller>().and_then(|admitted| admitted.user.as_ref());
        let sender = WebhookSender { user, signing_secret: signing_secret.as_deref() };
        let access = &self.node.config().access;
        let secrets = read_all_secrets(&access.webhooks).await;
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
fn request_by_names(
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
    use tonic::codegen::http::HeaderValue;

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
