//! Sends HTTP requests to a service in a unit test, with the code that nodes use.

use statemachine::SessionId;

use super::Harness;
use crate::{
    HttpRequest, Response, Service, User,
    http::{
        hash_token,
        wire::{self, Exchange, Hashed, Outcome, Rejection, RunHead, Step, UsedKeys},
    },
};

/// A cluster's default limit on the size of a request.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

/// What a node would remember of the requests to routes.
#[derive(Default)]
pub(super) struct RoutesHost {
    /// The number of requests so far, which seeds their random texts.
    requests: u64,
    used_keys: UsedKeys,
}

impl<S: Service> Harness<S> {
    /// Sends a request to the service's routes, as a node does. `user` is `&user`, or `None` for an anonymous caller.
    ///
    /// Hashes of passwords are quick to compute here, and work only in tests.
    ///
    /// # Panics
    /// If the request's path isn't among the `paths` of the service's routes.
    pub fn fetch<'u>(&mut self, user: impl Into<Option<&'u User>>, request: &HttpRequest) -> Response {
        let is_routed = S::route_settings().is_some_and(|settings| settings.contains(request.path()));
        assert!(is_routed, "{} isn't among the paths of the routes", request.path());
        let user = [wire::USER_PREFIX, user.into().map_or("", User::as_str)].concat();
        self.routes.requests += 1;
        let run = RunHead {
            request: request.head(),
            address: Some("127.0.0.1".to_owned()),
            seed: format!("{:x}", self.routes.requests),
            bytes_max: REQUEST_BYTES_MAX,
            ..RunHead::default()
        };
        Exchange::new(run, request.body().to_vec(), &self.routes.used_keys)
            .and_then(|exchange| self.exchange(&user, exchange))
            .unwrap_or_else(|Rejection { status, why }| Response::from(why).with_status(status))
    }

    fn exchange(&mut self, user: &str, mut exchange: Exchange) -> Result<Response, Rejection> {
        loop {
            let query = exchange.next_run(self.machine.time_us());
            let step = exchange.receive(&self.send(Some(user), &query, true));
            match step.map_err(|it| exchange.explain_failure(it.status, &it.why).unwrap_or(it))? {
                Step::Respond(head, body) => return Ok(Response::of(head, body)),
                Step::Execute(request) => exchange.add_reply(&self.send(Some(user), &request, false))?,
                Step::Hash(asked) => {
                    // As on a node, each hash has another salt.
                    let stored_salt = asked.hash.as_deref().and_then(|hash| hash.split('$').nth(2));
                    let salt = stored_salt.map_or_else(|| self.routes.requests.to_string(), str::to_owned);
                    let hash = format!("$test${salt}${}", hash_token(&[&*salt, &asked.password].concat()));
                    let result = asked.hash.as_ref().is_none_or(|stored| *stored == hash).then_some(hash);
                    exchange.add_hash(Hashed { asked, result });
                }
            }
        }
    }

    /// Calls a webhook's method as a node does.
    #[doc(hidden)]
    pub fn call_webhook(&mut self, method: &str, webhook: &HttpRequest) -> Response {
        let sender = webhook.is_signed().then(|| format!("webhook:test#{method}"));
        let mut head = webhook.head();
        head.webhook = Some(method.to_owned());
        let reply = self.send(sender.as_deref(), &wire::encode_request(&head, webhook.body()), false);
        match wire::decode_response(&reply) {
            Some((Outcome::Ok(head) | Outcome::Error(head), body)) => Response::of(head, body),
            _ => panic!("{}", String::from_utf8_lossy(&reply)),
        }
    }

    /// Makes a call without a session, and returns its reply.
    fn send(&mut self, user: Option<&str>, call: &[u8], is_query: bool) -> Vec<u8> {
        let session = SessionId::default();
        self.machine.set_user(session, user);
        let outcome = if is_query { self.machine.query(session, call) } else { self.machine.request(session, call) };
        self.machine.set_user(session, None);
        let reply = outcome.reply().to_vec();
        self.events.extend(outcome.pushes);
        reply
    }
}
