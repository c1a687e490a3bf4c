//! Executes a call of `$routes`: decodes the HTTP request, and passes it to a [`route`] or a [`webhook`]. Both use this
//! module's rollback with an error response.

mod route;
mod secrets;
mod webhook;

use std::cell::RefCell;

use super::wire::{self, Hashed, Need, Outcome, ResponseHead};
use crate::{
    Context, HttpRequest, Response, Service,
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
}

/// Executes an encoded HTTP request.
///
/// # Errors
/// If the request is invalid, or a client has sent it. No handler has run then.
pub(crate) fn call<S: Service>(target: Target<'_, S>, cx: &mut Context<'_>, request: &[u8]) -> Result<(), String> {
    let (mut head, body) = wire::decode_request(request).ok_or("the HTTP request is malformed")?;
    let request = HttpRequest::of(&mut head, body);
    if let Some(method) = head.webhook.take() {
        cx.http = Some(Box::new(HttpCall { webhook: Some(request), ..HttpCall::default() }));
        return requests::call(target, cx, format!("{{{}:{{\"webhook\":{{}}}}}}", json(&method)).as_bytes());
    }
    route::run(target, cx, head, request)
}

impl Context<'_> {
    fn http_call(&mut self) -> &mut HttpCall {
        self.http.as_mut().expect("the call is an HTTP request")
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
        statemachine::refuse(&encode(&head, &body))
    }
}
