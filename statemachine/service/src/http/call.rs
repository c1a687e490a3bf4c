//! Executes a call of `$routes`: runs a route's handler or a webhook's method, and encodes its response.

use std::{cell::RefCell, mem};

use super::wire::{self, Hashed, Need, Once, Outcome, RequestHead, ResponseHead};
use crate::{
    Context, HttpRequest, Response, Service, Source, Tables, User,
    context::{ERROR_BYTES_MAX, hex, json},
    requests::{self, Target},
};

/// The state of a call of `$routes`.
#[derive(Default)]
pub(crate) struct HttpCall {
    /// The request to a webhook, until its method takes it.
    webhook: Option<HttpRequest>,
    /// The stand-ins of the request's passwords.
    passwords: Vec<String>,
    hashes: Vec<Hashed>,
    /// The first need of a query that has no result yet.
    need: RefCell<Option<Need>>,
    /// The stand-ins of the new tokens. The handler has taken the first `taken_tokens`.
    tokens: Vec<String>,
    taken_tokens: usize,
    keeps_changes: bool,
    /// The call's first log lines, which the response carries if the call is rolled back.
    pub(crate) logs: String,
}

/// Executes an encoded HTTP request.
///
/// # Errors
/// If the request is invalid, or a client has sent it. No handler has run then.
pub(crate) fn call<S: Service>(target: Target<'_, S>, cx: &mut Context<'_>, request: &[u8]) -> Result<(), String> {
    let (mut head, body) = wire::decode_request(request).ok_or("the HTTP request is malformed")?;
    let request = HttpRequest::of(&mut head, body);
    let RequestHead { webhook, once, passwords, hashes, tokens, seed, .. } = head;
    if let Some(method) = webhook {
        cx.http = Some(Box::new(HttpCall { webhook: Some(request), ..HttpCall::default() }));
        return requests::call(target, cx, format!("{{{}:{{\"webhook\":{{}}}}}}", json(&method)).as_bytes());
    }
    // A client could send a stand-in or a hash from a table, so only nodes may call routes.
    let login = cx.login().and_then(|user| Some(User::from(user.as_str().strip_prefix(wire::USER_PREFIX)?)));
    let login = Some(login.ok_or("only nodes call routes: send an HTTP request")?).filter(|it| !it.as_str().is_empty());
    cx.http = Some(Box::new(HttpCall { passwords, hashes, tokens, ..HttpCall::default() }));
    match target {
        Target::Query(state) => {
            cx.user = login.and_then(|login| state.user_of(login));
            cx.seed_query(&seed);
            let response = state.read_route(cx, request);
            cx.answer = match cx.http_call().need.take() {
                Some(need) => wire::encode_response(&Outcome::Needs(need), b""),
                None => response.encode(Outcome::Ok),
            };
        }
        Target::Request(state) | Target::Timer(state) => {
            if let Some(once) = once
                && replay(cx, login.as_ref(), &once)?
            {
                return Ok(());
            }
            cx.user = login.and_then(|login| state.user_of(login));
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
    // Each source of users has its own share of the stored responses, so the owner keeps the login's source.
    let owner = User::from(&*format!("{}#{}", login.map_or("login:", User::as_str), once.scope));
    let stored = &cx.framework.as_ref().expect("a request has the framework's state").once;
    match stored.begin(&once.key, Some(&owner), once.fingerprint.as_bytes())? {
        Ok(answer) => cx.answer = answer.into_owned(),
        Err(keyed) => cx.keyed = Some(keyed),
    }
    Ok(cx.keyed.is_none())
}

impl Context<'_> {
    /// Returns an Argon2id hash with a new salt, to store in a table. `password` must be the value of a field that
    /// `routes(passwords = […])` names, so it is only a stand-in.
    ///
    /// The node computes the hash: the call is rolled back, and then runs again with the result.
    ///
    /// # Panics
    /// If `password` is no stand-in.
    #[must_use]
    #[track_caller]
    pub fn hash_password(&self, password: &str) -> String {
        self.resolve_password(password, None).unwrap_or_else(|why| panic!("{why}")).unwrap_or_default()
    }

    /// Returns whether `password` matches a result of [`Context::hash_password`].
    ///
    /// # Panics
    /// If `password` is no stand-in, or `hash` is no hash of Argon2.
    #[must_use]
    #[track_caller]
    pub fn check_password(&self, password: &str, hash: &str) -> bool {
        self.resolve_password(password, Some(hash)).unwrap_or_else(|why| panic!("{why}")).is_some()
    }

    /// Returns the stand-in of a new secret token. Store it in a table, and put it into the response, where the node
    /// replaces it by the token. When a client sends the token, the handler gets this stand-in again.
    ///
    /// # Panics
    /// Outside of a route that writes, and at the third call.
    #[track_caller]
    pub fn new_token(&mut self) -> String {
        self.try_new_token().unwrap_or_else(|why| panic!("{why}"))
    }

    /// Makes a route keep its changes even if it responds with an error status, such as a count of failed logins.
    pub fn keep_changes(&mut self) {
        if let Some(call) = &mut self.http {
            call.keeps_changes = true;
        }
    }

    /// Returns a new hash of `password`, or `hash` if the password matches it. Ends a request that lacks the result.
    #[doc(hidden)]
    pub fn resolve_password(&self, password: &str, hash: Option<&str>) -> Result<Option<String>, String> {
        let call = self.http.as_ref().ok_or("only routes can hash and check passwords")?;
        let Some(password) = call.passwords.iter().position(|stand_in| stand_in == password) else {
            return Err("this text isn't the unchanged value of a field among the `passwords` of `routes`. \
                        If it is a password, the log has it now"
                .to_owned());
        };
        if hash.is_some_and(|hash| !hash.starts_with("$argon2")) {
            return Err("a password can be checked only against a hash of Argon2".to_owned());
        }
        let need = Need { password, hash: hash.map(str::to_owned) };
        match call.hashes.iter().find(|hashed| hashed.need == need) {
            Some(hashed) => Ok(hashed.hash.clone()),
            None if self.framework.is_some() => statemachine::refuse(&json(&Outcome::Needs(need))),
            // A query has nothing to roll back, so it runs to its end, and its response is dropped.
            None => {
                call.need.borrow_mut().get_or_insert(need);
                Ok(None)
            }
        }
    }

    #[doc(hidden)]
    pub fn try_new_token(&mut self) -> Result<String, String> {
        let call = self.http.as_mut().filter(|call| !call.tokens.is_empty());
        let call = call.ok_or("only routes for other verbs than GET and HEAD can create tokens")?;
        let token = call.tokens.get(call.taken_tokens);
        let token = token.ok_or_else(|| format!("a request can create at most {} tokens", call.tokens.len()))?;
        call.taken_tokens += 1;
        Ok(token.clone())
    }

    fn http_call(&mut self) -> &mut HttpCall {
        self.http.as_mut().expect("the call is an HTTP request")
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

    /// Responds with an error, and rolls the call back. The rollback is a trap, whose message limits the response. So a
    /// longer response gets through only if the call `is_unchanged`.
    fn reject_http(&mut self, response: &Response, is_unchanged: bool) {
        let mut head = response.head();
        let text = str::from_utf8(response.body()).unwrap_or_else(|_| {
            head.body_hex = hex(&response.body()[..response.body().len().min(ERROR_BYTES_MAX)]);
            ""
        });
        let encode = |head: &ResponseHead, body: &str| [&json(&Outcome::Error(head.clone())), "\n", body].concat();
        let mut body = text.to_owned();
        if encode(&head, text).len() > ERROR_BYTES_MAX {
            if is_unchanged {
                return (self.is_refused, self.answer) = (true, response.encode(Outcome::Error));
            }
            head = ResponseHead { status: head.status, ..ResponseHead::default() };
            body = format!("this error's response is too long: a rollback can carry only {ERROR_BYTES_MAX} bytes");
        }
        head.logs = mem::take(&mut self.http_call().logs);
        while let Some(excess @ 1..) = encode(&head, &body).len().checked_sub(ERROR_BYTES_MAX) {
            head.logs.truncate(head.logs.floor_char_boundary(head.logs.len().saturating_sub(excess)));
        }
        statemachine::refuse(&encode(&head, &body))
    }

    /// Returns the request to pass to the webhook `method`. If a required signature is missing, responds with 401 and
    /// returns None. `argument` is the request if a node of release 0.7 or earlier has sent it.
    #[doc(hidden)]
    pub fn admit_webhook(&mut self, method: &str, may_be_unsigned: bool, argument: HttpRequest) -> Option<HttpRequest> {
        let sender = self.login().filter(|user| matches!(user.source(), Source::Webhook(_)));
        let is_signed = sender.is_some_and(|sender| sender.subject() == method);
        if !is_signed {
            self.user = None; // Any page can make a browser send a webhook with the login of its user.
        }
        if is_signed || may_be_unsigned {
            let request = self.http.as_mut().and_then(|call| call.webhook.take());
            return Some(request.unwrap_or(argument).signed(is_signed));
        }
        let why = format!("{method} takes only webhooks whose signature a node has checked");
        self.fail(&Response::from(why).with_status(401));
        None
    }

    /// Responds with the result of a webhook method. An `Err` rolls back all changes of the call.
    #[doc(hidden)]
    pub fn answer_webhook(&mut self, result: Result<impl Into<Response>, impl Into<Response>>) {
        let is_ok = result.is_ok();
        match (Response::of_result(result), is_ok, self.http.is_some()) {
            (response, true, true) => self.answer = response.encode(Outcome::Ok),
            (response, false, true) => self.reject_http(&response, false),
            (response, true, false) => self.reply(&response),
            (response, false, false) => self.refuse(&response),
        }
    }
}
