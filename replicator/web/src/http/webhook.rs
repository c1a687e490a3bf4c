//! Takes webhooks: calls of other services, whose form the application can't choose.
//!
//! The node checks a signature before anything is logged. It then calls the method as the user `webhook:SCHEME#METHOD`.
//! Callers can't choose their user, so no other route can claim a checked signature.

mod message;
mod signature;

use std::time::Duration;

use replicator_node::config::WebhookConfig;
use replicator_types::User;
use tonic::{
    Status,
    body::Body,
    codegen::http::{
        HeaderMap, HeaderValue, Method, StatusCode,
        header::{AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION},
        request::Parts,
        uri::PathAndQuery,
    },
};

use self::signature::Signed;
use super::{
    HttpApi,
    answer::{Answer, HttpError, module_answer},
    arguments::{pairs, read, text_of},
};
use crate::{
    DEADLINE_MAX,
    interface::Interface,
    memory::memory_of,
    users::{AdmittedCaller, bearer_token},
};

impl HttpApi {
    /// Calls the method `name` for a webhook.
    pub(super) async fn take_webhook(
        &self,
        interface: &Interface,
        name: &str,
        parts: &Parts,
        body: Body,
        time_max: Duration,
    ) -> Result<Answer, HttpError> {
        let name = name.replace('-', "_");
        let marked = interface.webhooks.iter().find(|webhook| webhook.name == name);
        // Any page can make a browser send a GET, so it must not reach the methods for clients.
        if marked.is_none() && parts.method != Method::POST {
            return Err(HttpError::method_not_allowed("POST"));
        }
        let body = read(body, DEADLINE_MAX, &memory_of(&parts.extensions)).await?;
        let mut caller = parts.extensions.get::<AdmittedCaller>().cloned().unwrap_or_default();
        let mut headers = parts.headers.clone();
        if marked.is_some() {
            remove_credentials(&mut headers, caller.user.take().as_ref());
        }
        match self.check_signature(&name, parts, &body).await? {
            Some(webhook) => {
                // With the signature, a reader of the log could send the webhook again. The header stays, because a
                // method may require it as an argument.
                headers.insert(&webhook.header, HeaderValue::from_static(""));
                let user = User::of_webhook(webhook.scheme.name(), &name);
                caller = AdmittedCaller { user: user.ok(), ..AdmittedCaller::default() };
            }
            None if marked.is_some_and(|webhook| webhook.unsigned) => {}
            None => match self.users.webhooks_of(&name).next() {
                Some(webhook) => return Err(refuse(&name, format!("the header {} is missing", webhook.header))),
                None if marked.is_some() => {
                    return Err(refuse(&name, format!("the node's configuration has no [[webhook]] for {name}")));
                }
                None => {}
            },
        }
        let query = parts.uri.query().unwrap_or_default();
        let call = match marked {
            Some(_) => message::request(&name, &parts.method, query, &headers, &body),
            None => request_by_names(interface, &name, query, &headers, &body)?,
        };
        let caller = self.caller(caller, parts.extensions.get(), &parts.headers);
        let executed = self.sessions.execute(caller, call.into(), time_max).await?;
        let answer = match marked {
            Some(_) => message::answer(executed.response)?,
            None => module_answer(executed.response),
        };
        Ok(self.with_position(answer, executed.log_index))
    }

    /// Returns the `[[webhook]]` whose secret has signed a request. None if the request has no signature.
    ///
    /// # Errors
    /// If the request has a signature that isn't valid. Access control has left this decision to the signature.
    async fn check_signature<'a>(
        &'a self,
        name: &'a str,
        parts: &Parts,
        body: &[u8],
    ) -> Result<Option<&'a WebhookConfig>, HttpError> {
        let (site, headers) = (self.users.site(&parts.headers), &parts.headers);
        let target = parts.uri.path_and_query().map_or("", PathAndQuery::as_str);
        let (mut refusal, mut is_unreadable) = (None, false);
        for webhook in self.users.webhooks_of(name) {
            let Some(signature) = headers.get(&webhook.header).map(text_of) else { continue };
            let config = webhook.clone();
            let secret = tokio::task::spawn_blocking(move || config.read_secret()).await;
            let now_s = self.node.environment.clock.now_us() / 1_000_000;
            match secret.unwrap_or_else(|error| Err(error.into())) {
                Ok(secret) => match (Signed { site: &site, target, headers, body }).check(
                    webhook.scheme,
                    &signature,
                    &secret,
                    now_s,
                ) {
                    Ok(()) => return Ok(Some(webhook)),
                    Err(why) => refusal = Some(why),
                },
                Err(error) => {
                    tracing::error!(method = name, %error, "can't read the secret of a [[webhook]]");
                    is_unreadable = true;
                }
            }
        }
        if is_unreadable {
            return Err(Status::unavailable("the node can't read this webhook's secret; its log says why").into());
        }
        refusal.map_or(Ok(None), |why| Err(refuse(name, why)))
    }
}

/// Refuses a webhook, and logs why: its sender rarely tells the operator.
fn refuse(method: &str, why: String) -> HttpError {
    tracing::warn!(method, "refused a webhook: {why}");
    Status::unauthenticated(why).into()
}

/// Removes the headers that must not be logged. `user` is the caller whom access control has identified.
fn remove_credentials(headers: &mut HeaderMap, user: Option<&User>) {
    // A sender's own token may look like a login secret, so only the tokens of certificates and providers are removed.
    if bearer_token(headers).is_some() && user.is_some_and(|user| !user.as_str().starts_with("login:")) {
        headers.remove(AUTHORIZATION);
    }
    headers.remove(COOKIE);
    headers.remove(PROXY_AUTHORIZATION);
}

/// Builds the request for a method that isn't marked as a webhook. The argument `body` gets the whole body. Others get
/// the header of the same name, or the parameter in the URL.
fn request_by_names(
    interface: &Interface,
    method: &str,
    query: &str,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<String, HttpError> {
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

    #[test]
    fn only_the_senders_own_token_is_logged() {
        let kept = |user: Option<User>| {
            let mut headers = HeaderMap::new();
            for name in [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION] {
                headers.insert(name, HeaderValue::from_static("Bearer s3cret"));
            }
            remove_credentials(&mut headers, user.as_ref());
            headers.keys().cloned().collect::<Vec<_>>()
        };
        assert_eq!([kept(None), kept(Some(User::of_login(&[1; 32])))], [[AUTHORIZATION], [AUTHORIZATION]]);
        assert!(kept(User::of_certificate("shop", "ann").ok()).is_empty());
    }
}
