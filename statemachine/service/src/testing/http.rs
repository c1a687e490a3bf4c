//! Sends HTTP requests to a service in a unit test, with the code that nodes use.

use statemachine::{SessionId, TopicId};

use super::Harness;
use crate::{
    HttpRequest, Response, Service, User,
    bytes::base64,
    http::{
        exchange::{Exchange, Rejection, Step},
        wire::{USER_PREFIX, status_of_invalid},
    },
};

impl<S: Service> Harness<S> {
    /// Sends a request to the service's routes, as a node does: passwords and tokens are replaced by stand-ins.
    /// `user` is `&user`, or `None` for an anonymous caller.
    ///
    /// Hashes of passwords are quick to compute here, and work only in tests.
    ///
    /// # Panics
    /// If the request's path isn't among the `paths` of the service's routes.
    pub fn fetch<'u>(&mut self, user: impl Into<Option<&'u User>>, request: &HttpRequest) -> Response {
        let settings = S::routes().filter(|settings| settings.contains(request.path()));
        let settings = settings.unwrap_or_else(|| panic!("{} isn't among the paths of the routes", request.path()));
        let user = [USER_PREFIX, user.into().map_or("", User::as_str)].concat();
        self.route_requests += 1;
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&self.route_requests.to_le_bytes());
        Exchange::of_route(&settings, (digest, seed), request.head(), request.body(), false)
            .and_then(|exchange| self.exchange(Some(&user), exchange))
            .unwrap_or_else(|Rejection { status, why }| Response::from(why).with_status(status))
    }

    /// Calls a webhook's method as a node does.
    #[doc(hidden)]
    pub fn call_webhook(&mut self, method: &str, webhook: &HttpRequest) -> Response {
        let sender = webhook.is_signed().then(|| format!("webhook:test#{method}"));
        let mut head = webhook.head();
        head.webhook = Some(method.to_owned());
        let response = self.exchange(sender.as_deref(), Exchange::of_webhook(head, webhook.body().to_vec()));
        response.unwrap_or_else(|rejection| panic!("{}", rejection.why))
    }

    fn exchange(&mut self, user: Option<&str>, mut exchange: Exchange<'_>) -> Result<Response, Rejection> {
        let session = SessionId::default();
        loop {
            self.machine.set_user(session, user);
            let outcome = match exchange.is_query() {
                true => self.machine.query(session, &exchange.request()),
                false => self.machine.request(session, &exchange.request()),
            };
            self.machine.set_user(session, None);
            let reply = outcome.reply().to_vec();
            self.events.extend(outcome.pushes);
            match exchange.receive(&reply)? {
                Step::Respond(head, body) => return Ok(Response::of(head, body)),
                Step::Forward => {
                    let why = String::from_utf8_lossy(&reply).into_owned();
                    return Err(Rejection { status: status_of_invalid(&reply), why });
                }
                Step::Hash { need, password } => {
                    let hash = format!("$argon2-test${}", digest(&[password.as_bytes()]));
                    let is_match = need.hash.as_ref().is_none_or(|stored| *stored == hash);
                    exchange.add_hash(need, is_match.then_some(hash));
                }
            }
        }
    }
}

/// Has the form of a node's digest. The SDK offers only half of a SHA-256, so this hashes twice.
fn digest(parts: &[&[u8]]) -> String {
    let first = TopicId::of_bytes(&parts.concat()).0;
    let text = base64::encode(&[first, TopicId::of_bytes(&first).0].concat());
    text.trim_end_matches('=').replace('+', "-").replace('/', "_")
}
