//! Plays a node's part in a test's HTTP request to a route or a webhook, with deterministic random texts.

use anyhow::{Result, ensure};
use base16ct::{lower::encode_string, mixed::decode_vec};
use replicator_routes::{
    digest,
    exchange::{Exchange, Rejection, Step},
    passwords,
    wire::{self, RequestHead, RouteSettings},
};
use replicator_types::User;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::service::{Fault, Service};

#[derive(Deserialize)]
pub(super) struct HttpRequest {
    user: Option<String>,
    routes: RouteSettings,
    head: RequestHead,
    body_hex: String,
}

impl HttpRequest {
    /// Returns the response's `status`, `headers` and `body_hex`.
    pub(super) fn send(self, service: &mut Service) -> Result<Value> {
        let Self { mut user, routes, head, body_hex } = self;
        let body = decode_vec(body_hex)?;
        service.http_requests += 1;
        let seed: [u8; 32] = Sha256::digest(service.http_requests.to_be_bytes()).into();
        let is_webhook = head.webhook.is_some();
        let mut exchange = if is_webhook {
            Exchange::of_webhook(head, body)
        } else {
            ensure!(routes.contains(&head.path), "{} isn't among the `paths` of the service's routes", head.path);
            user = Some([wire::USER_PREFIX, &user.unwrap_or_default()].concat());
            match Exchange::of_route(&routes, (digest, seed), head, &body, false) {
                Ok(exchange) => exchange,
                Err(Rejection { status, why }) => return Ok(invalid(status, json!({ "invalid": why }).to_string())),
            }
        };
        let user = user.map(User::try_from).transpose()?;
        loop {
            let response = service.call(exchange.is_query(), user.clone(), None, exchange.request().into())?;
            match exchange.receive(&response).map_err(|fault| Fault(fault.why))? {
                Step::Forward => {
                    ensure!(!is_webhook, "{}", String::from_utf8_lossy(&response));
                    return Ok(invalid(wire::status_of_invalid(&response), response));
                }
                Step::Hash { need, password } => {
                    let hash = passwords::hash(password, need.hash.as_deref(), std::array::from_fn(|at| seed[at]));
                    exchange.add_hash(need, hash.map_err(|fault| Fault(fault.why))?);
                }
                Step::Respond(head, body) => {
                    service.logs.extend(head.logs.lines().map(str::to_owned).chain(exchange.warnings));
                    return Ok(
                        json!({ "status": head.status, "headers": head.headers, "body_hex": encode_string(&body) }),
                    );
                }
            }
        }
    }
}

/// Returns a node's own response to an invalid request.
fn invalid(status: u16, json: impl AsRef<[u8]>) -> Value {
    json!({ "status": status, "headers": [["content-type", "application/json"]], "body_hex": encode_string(json.as_ref()) })
}
