//! Plays a node's part in a test's HTTP request to a route or a webhook, with deterministic random numbers.

use anyhow::{Result, bail, ensure};
use base16ct::{lower::encode_string, mixed::decode_vec};
use replicator_machine::Limits;
use replicator_types::User;
use replicator_web::passwords;
use serde::Deserialize;
use serde_json::{Value, json};
use statemachine_wire::http::{
    self as wire, Exchange, Hashed, Outcome, Rejection, RequestHead, ResponseHead, RouteSettings, RunHead, Step,
};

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
        let Self { user, routes, head, body_hex } = self;
        let body = decode_vec(body_hex)?;
        if head.webhook.is_some() {
            let user = user.map(User::try_from).transpose()?;
            let reply = service.call(false, user, None, wire::encode_request(&head, &body).into())?;
            return match wire::decode_response(&reply) {
                Some((Outcome::Ok(head) | Outcome::Error(head), body)) => Ok(response(&head, &body)),
                _ => bail!("{}", String::from_utf8_lossy(&reply)),
            };
        }
        ensure!(routes.contains(&head.path), "{} isn't among the `paths` of the service's routes", head.path);
        let user = User::try_from([wire::USER_PREFIX, &user.unwrap_or_default()].concat())?;
        call_route(service, &user, head, body).or_else(|error| match error.downcast()? {
            Rejection { status: 500, why } => Err(Fault(why).into()),
            Rejection { status, why } => {
                let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
                let head = ResponseHead { status, headers, ..ResponseHead::default() };
                Ok(response(&head, json!({ "invalid": why }).to_string().as_bytes()))
            }
        })
    }
}

fn call_route(service: &mut Service, user: &User, request: RequestHead, body: Vec<u8>) -> Result<Value> {
    service.http_requests += 1;
    let number = u128::from(service.http_requests);
    let run = RunHead {
        request,
        address: Some("127.0.0.1".to_owned()),
        seed: format!("{number:x}"),
        bytes_max: Limits::default().request_bytes.into(),
        ..RunHead::default()
    };
    let mut exchange = Exchange::new(run, body, &service.used_keys)?;
    loop {
        let query = exchange.next_run(service.time_us);
        let mut call = |is_query, bytes: Vec<u8>| service.call(is_query, Some(user.clone()), None, bytes.into());
        match exchange.receive(&call(true, query)?)? {
            Step::Respond(head, body) => return Ok(response(&head, &body)),
            Step::Execute(request) => exchange.add_reply(&call(false, request)?)?,
            Step::Hash(asked) => {
                let result = passwords::hash(&asked.password, asked.hash.as_deref(), number.to_le_bytes())?;
                exchange.add_hash(Hashed { asked, result });
            }
        }
    }
}

fn response(head: &ResponseHead, body: &[u8]) -> Value {
    json!({ "status": head.status, "headers": head.headers, "body_hex": encode_string(body) })
}
