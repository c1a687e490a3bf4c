//! Passes webhooks to a module: calls from third-party services, in a format that the application doesn't control.
//!
//! A webhook at `/v1/webhook/NAME` is logged whole, also its GET. Its user is only its signer.

use std::time::Instant;

use replicator_node::config::WebhookConfig;
use serde_json::json;
use statemachine_wire::http::{self as wire, Outcome, RequestHead};
use tonic::{
    body::Body,
    codegen::http::{HeaderMap, HeaderName, StatusCode, header::AUTHORIZATION, request::Parts},
};

use super::{
    HttpApi,
    answer::{HttpError, HttpResponse, module_answer},
    application::ModuleDescription,
    calls::time_max,
    require_interface,
    routes::{pairs_of, response},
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
        let declared = interface.webhooks.iter().find(|webhook| webhook.name == name);
        // With a `[[webhook]]` table the caller may still be unauthenticated, and must not see the list of webhooks.
        let has_table = || self.users.webhooks_of(name).next().is_some();
        let is_required = declared.map_or_else(has_table, |webhook| !webhook.unsigned);
        let received = match self.verify(name, is_required, parts, body).await? {
            Verified::Request(_) if declared.is_none() => return Err(no_webhook(interface, name)),
            Verified::Request(received) => received,
            Verified::Challenge(response) => return Ok(response),
        };
        let (caller, query, headers, body) = self.redact_webhook(name, parts, received).await;
        let caller = self.caller(caller, parts);
        let (verb, headers, webhook) = (parts.method.to_string(), pairs_of(&headers), Some(name.to_owned()));
        let head = RequestHead { verb, query, headers, webhook, ..RequestHead::default() };
        let request = match interface.routes {
            Some(_) => wire::encode_request(&head, &body),
            None => json!({ name: { "webhook": wire::webhook_json(&head, &body) } }).to_string().into(),
        };
        let executed = self.sessions.execute(caller, request.into(), time_max).await?;
        let response = match wire::decode_response(&executed.response) {
            Some((Outcome::Ok(head) | Outcome::Error(head), body)) => response::of(head, body)?,
            _ => module_answer(executed.response),
        };
        Ok(self.with_position(response, executed.log_index))
    }

    /// Removes the node's credentials from a request to the method `name`. Returns the caller, the query, the headers
    /// and the body.
    async fn redact_webhook(
        &self,
        name: &str,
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
        if let Some(header) = credentials.withheld(&headers).find(|header| !has_admitted(header)) {
            tracing::warn!(
                method = name,
                %header,
                "a webhook's header has the form of a credential, so the method doesn't get it; if it is the sender's \
                 own token, let a [[webhook]] with `signature = \"token\"` check it"
            );
        }
        let headers = credentials.remove_from(&headers);
        caller.user.take_if(|_| signing_secret.is_none());
        let query = parts.uri.query().unwrap_or_default();
        let (new_query, new_body) = (credentials.overwrite_text(query), credentials.overwrite(&body));
        if new_query.is_some() || new_body.is_some() {
            tracing::warn!(method = name, "a webhook has a credential in its URL or body: the method gets asterisks");
        }
        (caller, new_query.unwrap_or_else(|| query.to_owned()), headers, new_body.unwrap_or_else(|| body.into()))
    }
}

/// Returns the error for a webhook that the module doesn't declare.
fn no_webhook(interface: &Interface, name: &str) -> HttpError {
    let why = if interface.method(name).is_some() {
        let why = ordinary_method(name);
        tracing::warn!("rejected a webhook: {why}"); // The sender rarely reports it to the operator.
        why
    } else {
        let known = list_instead(interface.webhooks.iter().map(|webhook| &webhook.name));
        format!("{} has no webhook {name:?}{known}", interface.app)
    };
    HttpError::invalid(StatusCode::BAD_REQUEST, why)
}

fn ordinary_method(name: &str) -> String {
    format!(
        "{name} is an ordinary method, which clients can call without a signature: declare it by #[webhook] or \
         webhook(). docs/changelog.md has the step, under \"Webhooks and signed routes\""
    )
}

impl ModuleDescription {
    /// Returns a message for operators if one of a node's `[[webhook]]` `tables` demands a signature for something that
    /// the module would also run unsigned.
    pub fn find_undeclared(&self, tables: &[WebhookConfig]) -> Option<String> {
        let interface = self.interface.as_ref()?;
        tables.iter().map(|table| table.method.as_str()).find_map(|name| {
            if interface.method(name).is_some() {
                return Some(format!("a node has a [[webhook]] for {name}, but {}", ordinary_method(name)));
            }
            let routes = self.routes().filter(|routes| routes.contains(name))?;
            routes.check_signer(name, Some(name)).err().map(|(_, why)| why)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_must_name_what_the_module_declares_as_signed() {
        let method = json!({ "name": "paid", "kind": "request", "doc": "", "arguments": [], "returns": true });
        for (table, routes, remedy) in [
            ("method = 'paid'", json!(null), Some("#[webhook]")),
            ("method = 'later'", json!({ "paths": ["/"], "signed": [] }), None),
            ("path = '/api/paid'", json!({ "paths": ["/api"], "signed": [] }), Some("`signed`")),
            ("path = '/api/paid'", json!({ "paths": ["/api"], "signed": ["/api/paid/"] }), None),
        ] {
            let methods = [&method];
            let text =
                json!({ "app": "a", "version": "1", "methods": methods, "events": [], "$defs": {}, "http": routes });
            let text = text.to_string();
            let described = ModuleDescription { interface: Interface::read(&text).unwrap(), text, has_int128: false };
            let tables = [toml::from_str(&format!("{table}\nsignature = 'token'\nsecret_file = 'a'")).unwrap()];
            match (described.find_undeclared(&tables), remedy) {
                (Some(why), Some(remedy)) => assert!(why.contains(remedy), "{why}"),
                (found, _) => assert_eq!(found.as_deref(), remedy, "{table} {routes}"),
            }
        }
    }
}
