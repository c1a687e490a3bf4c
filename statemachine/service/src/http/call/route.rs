//! Runs a route's handler, at most once for each idempotency key, and commits or rolls back its changes.

use std::mem;

use super::HttpCall;
use crate::{
    Context, HttpRequest, Response, Service, Source, Tables, User,
    http::wire::{self, Once, Outcome, RequestHead},
    once::Sender,
    requests::Target,
};

/// Lets the service's routes respond to `request`.
///
/// # Errors
/// If a client has sent the request, or its idempotency key belongs to another request. No handler has run then.
pub(super) fn run<S: Service>(
    target: Target<'_, S>,
    cx: &mut Context<'_>,
    head: RequestHead,
    request: HttpRequest,
) -> Result<(), String> {
    let RequestHead { once, passwords, hashes, tokens, seed, .. } = head;
    // A client could send a stand-in or a hash from a table, so only nodes may call routes.
    let login = cx.login().and_then(|user| Some(User::from(user.as_str().strip_prefix(wire::USER_PREFIX)?)));
    let login = Some(login.ok_or("only nodes call routes: send an HTTP request")?).filter(|it| !it.as_str().is_empty());
    let signed_for = login.as_ref().filter(|login| matches!(login.source(), Source::Webhook(_))).map(User::subject);
    if let Err((status, why)) = S::routes().unwrap_or_default().check_signer(request.path(), signed_for) {
        cx.answer = Response::from(why).with_status(status).encode(Outcome::Error);
        return Ok(());
    }
    cx.http = Some(Box::new(HttpCall { passwords, hashes, tokens, ..HttpCall::default() }));
    match target {
        Target::Query(state) => {
            cx.identify(state, login);
            cx.seed_query(&seed);
            let response = state.read_route(cx, request);
            cx.answer = match cx.http_call().need.take() {
                Some(need) => wire::encode_response(&Outcome::Needs(need), b""),
                None => response.encode(Outcome::Ok),
            };
        }
        Target::Request(state) | Target::Timer(state) => {
            cx.identify(&*state, login.clone());
            if let Some(once) = once
                && replay(cx, login.as_ref(), &once)?
            {
                return Ok(());
            }
            let response = state.write_route(cx, request);
            match response.status {
                Some(400..) if !cx.http_call().keeps_changes => {
                    let is_unchanged = !S::ROUTES_USE_FIELDS && !cx.has_effects && Tables::has_only_read::<S>();
                    cx.reject_http(&response, is_unchanged);
                }
                _ => cx.commit_route(&response),
            }
        }
    }
    Ok(())
}

/// Responds with the stored response of an idempotency key, and returns true, if there is one.
fn replay(cx: &mut Context<'_>, login: Option<&User>, once: &Once) -> Result<bool, String> {
    let sender = Sender { login, user: cx.user.as_ref(), scope: Some(&once.scope) };
    let stored = &cx.framework.as_ref().expect("a request has the framework's state").once;
    match stored.begin(&once.key, sender, once.fingerprint.as_bytes(), cx.time_us())? {
        Ok(answer) => cx.answer = answer.into_owned(),
        Err(keyed) => cx.keyed = Some(keyed),
    }
    Ok(cx.keyed.is_none())
}

impl Context<'_> {
    /// Makes a route keep its changes even if it responds with an error status, such as a count of failed logins.
    pub fn keep_changes(&mut self) {
        if let Some(call) = &mut self.http {
            call.keeps_changes = true;
        }
    }

    /// Responds to a route's request whose changes stay.
    fn commit_route(&mut self, response: &Response) {
        let head = response.head();
        head.check().unwrap_or_else(|why| panic!("{why}")); // The node would respond with 500, so roll back.
        self.answer = wire::encode_response(&Outcome::Ok(head), response.body());
        let HttpCall { tokens, taken_tokens, hashes, .. } = mem::take(self.http_call());
        if taken_tokens > 0 {
            let text = String::from_utf8_lossy(&self.answer);
            assert!(
                tokens[..taken_tokens].iter().all(|token| text.contains(token)),
                "a new token must be in the response as it is, because only there can the node fill it in"
            );
        }
        // The node has forgotten the new tokens. And a login's response isn't for a retry with any other password.
        if self.keyed.is_some() && (taken_tokens > 0 || hashes.iter().any(|hashed| hashed.need.hash.is_some())) {
            let why = "this request was executed already, and a login's response isn't kept: use a new Idempotency-Key";
            self.stored_answer = Some(Response::from(why).with_status(409).encode(Outcome::Error));
        }
    }
}
